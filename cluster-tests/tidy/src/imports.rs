//! The imports between files, and the cycles that they form.
//!
//! File A imports file B if A uses a name that B defines. The name is followed to its definition: a path
//! that leads through a `pub use` of a `mod.rs` counts for the file behind it. So a parent module is
//! imported only for what it defines itself. A module may use its own submodules: that is no import, so
//! submodules may also use what their parent defines.

use std::collections::{BTreeMap, BTreeSet};

use super::{ItemPath, Source};

/// Maximum number of re-exports that a name is followed through.
const HOPS_MAX: usize = 16;

/// The files, each with the files that it imports and the names that it uses of them.
pub type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, BTreeSet<&'a str>>>;

/// A module: its file, and the names that can be followed from it.
struct Module<'a> {
    parent: Option<&'a str>,
    children: BTreeMap<&'a str, &'a str>,
    paths: Vec<ItemPath<'a>>,
}

/// The modules of some crates by file.
struct Crates<'a> {
    roots: &'a [Root<'a>],
    modules: BTreeMap<&'a str, Module<'a>>,
}

/// The name and the root file of a crate.
pub type Root<'a> = (&'a str, &'a str);

/// The import graph of these crates. Tests are left out.
pub fn graph<'a>(roots: &'a [Root<'a>], sources: &'a [Source]) -> Graph<'a> {
    let all = crates(roots, sources);
    all.modules.keys().map(|file| (*file, all.imports(file))).collect()
}

/// Each file that has a `pub use` of an item of these crates, with the file that defines the item.
pub fn reexports<'a>(roots: &'a [Root<'a>], sources: &'a [Source]) -> BTreeSet<(&'a str, &'a str)> {
    let (all, mut found) = (crates(roots, sources), BTreeSet::new());
    for source in sources {
        let file = source.path.as_str();
        let is_public = |path: &&ItemPath<'_>| {
            let before = source.shipped.get(..path.at).and_then(|code| code.rsplit('\n').next());
            path.is_import && before.is_some_and(|line| line.trim_start().starts_with("pub"))
        };
        let paths =
            all.modules.get(file).into_iter().flat_map(|module| &module.paths).filter(is_public);
        found.extend(
            paths.filter_map(|path| Some((file, all.definition(file, &path.segments, HOPS_MAX)?))),
        );
    }
    found
}

fn crates<'a>(roots: &'a [Root<'a>], sources: &'a [Source]) -> Crates<'a> {
    let files: BTreeMap<&str, &Source> =
        sources.iter().map(|source| (source.path.as_str(), source)).collect();
    let mut modules = BTreeMap::new();
    let mut next: Vec<_> = roots.iter().map(|(_, root)| (*root, None)).collect();
    while let Some((path, parent)) = next.pop() {
        let Some(source) = files.get(path) else { continue };
        let dir = source.module_dir(parent.is_none());
        let child = |name: &'a str| {
            let names = [format!("{dir}/{name}.rs"), format!("{dir}/{name}/mod.rs")];
            let (file, _) = names.iter().find_map(|file| files.get_key_value(file.as_str()))?;
            Some((name, *file))
        };
        let children: BTreeMap<_, _> =
            source.shipped_modules().into_iter().filter_map(child).collect();
        next.extend(children.values().map(|file| (*file, Some(path))));
        modules.insert(path, Module { parent, children, paths: source.paths() });
    }
    Crates { roots, modules }
}

impl<'a> Crates<'a> {
    /// The other files that a file imports, each with the names that it uses.
    fn imports(&self, file: &'a str) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
        let mut found: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        let Some(module) = self.modules.get(file) else { return found };
        for path in &module.paths {
            if let Some(target) = self.definition(file, &path.segments, HOPS_MAX)
                && !self.ancestors(target).any(|above| above == file)
            {
                found.entry(target).or_default().insert(path.name);
            }
        }
        found
    }

    /// The file and its parent modules, up to the crate's root.
    fn ancestors(&self, file: &'a str) -> impl Iterator<Item = &'a str> {
        std::iter::successors(Some(file), |file| self.modules.get(file)?.parent)
    }

    /// The file that defines what a path of `file` names; `None` for a module or a dependency's item.
    fn definition(&self, file: &'a str, path: &[&'a str], hops: usize) -> Option<&'a str> {
        let mut at = file;
        for (index, segment) in path.iter().enumerate() {
            let module = self.modules.get(at)?;
            let rest = path.get(index + 1..).unwrap_or_default();
            let other = self.roots.iter().find(|(name, _)| index == 0 && name == segment);
            if let Some((_, root)) = other {
                at = root;
                continue;
            }
            at = match *segment {
                "crate" => self.ancestors(file).last()?,
                "self" => at,
                "super" => module.parent?,
                "*" => return Some(at),
                name => match module.children.get(name) {
                    // A module may share its name with a function of its own: `pub use apply::apply`.
                    Some(child) if !(rest.is_empty() && module.imports_name(name)) => child,
                    _ => return self.item(at, name, rest, index == 0, hops),
                },
            };
        }
        None
    }

    /// The file that defines the item `name` of the module `at`, or the item that `rest` names below it.
    fn item(
        &self,
        at: &'a str,
        name: &'a str,
        rest: &[&'a str],
        first: bool,
        hops: usize,
    ) -> Option<&'a str> {
        let module = self.modules.get(at)?;
        let imported = module.paths.iter().find(|path| path.is_import && path.name == name);
        match imported {
            Some(import) if hops > 0 => {
                let path: Vec<_> = import.segments.iter().chain(rest).copied().collect();
                self.definition(at, &path, hops - 1)
            }
            // A path that begins with a name of no module and no import leaves the crate.
            _ => (!first).then_some(at),
        }
    }
}

impl Module<'_> {
    fn imports_name(&self, name: &str) -> bool {
        self.paths.iter().any(|path| path.is_import && path.name == name)
    }
}

/// The import cycles: each a set of files that all import each other, directly or through others.
pub fn cycles<'a>(graph: &Graph<'a>) -> Vec<BTreeSet<&'a str>> {
    let reach: BTreeMap<&str, BTreeSet<&str>> =
        graph.keys().map(|file| (*file, reachable(graph, file))).collect();
    let reaches = |from: &str, to: &str| reach.get(from).is_some_and(|files| files.contains(to));
    let mut cycles: Vec<BTreeSet<&str>> = Vec::new();
    for file in graph.keys().filter(|file| reaches(file, file)) {
        if !cycles.iter().any(|cycle| cycle.contains(file)) {
            let others = graph.keys().filter(|other| reaches(file, other) && reaches(other, file));
            cycles.push(others.copied().collect());
        }
    }
    cycles
}

/// The files that a file imports, directly or through others.
fn reachable<'a>(graph: &Graph<'a>, from: &str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(file) = next.pop() {
        for import in graph.get(file).into_iter().flat_map(BTreeMap::keys) {
            if reached.insert(*import) {
                next.push(import);
            }
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crate_of(files: &[(&str, &str)]) -> Vec<Source> {
        files.iter().map(|(path, text)| Source::new(format!("x/{path}"), *text)).collect()
    }

    #[test]
    fn names_are_followed_to_the_file_that_defines_them() {
        let sources = crate_of(&[
            ("lib.rs", "mod a;\nmod b;\n"),
            ("a/mod.rs", "mod one;\nmod two;\npub use one::{One, run};\npub struct Shared;"),
            ("a/one.rs", "use super::Shared;\npub struct One;\npub fn run() {}"),
            ("a/two.rs", "use crate::a;\nfn f() { a::run(); std::mem::drop(1) }"),
            ("b.rs", "use crate::a::One as First;\nfn f() { First::new() }"),
        ]);
        let graph = graph(&[("x", "x/lib.rs")], &sources);
        let imports: Vec<_> = graph
            .iter()
            .flat_map(|(file, imports)| imports.keys().map(move |import| (*file, *import)))
            .collect();
        let expected =
            [("x/a/one.rs", "x/a/mod.rs"), ("x/a/two.rs", "x/a/one.rs"), ("x/b.rs", "x/a/one.rs")];
        assert_eq!(imports, expected);
        assert!(cycles(&graph).is_empty());
    }

    #[test]
    fn names_are_followed_into_other_crates() {
        let sources = crate_of(&[
            ("low/lib.rs", "mod a;\npub use crate::a::A;"),
            ("low/a.rs", "pub struct A;"),
            ("high/lib.rs", "use low::A;"),
        ]);
        let graph = graph(&[("low", "x/low/lib.rs"), ("high", "x/high/lib.rs")], &sources);
        assert_eq!(graph["x/high/lib.rs"].keys().collect::<Vec<_>>(), [&"x/low/a.rs"]);
    }

    #[test]
    fn cycles_are_found() {
        let sources = crate_of(&[
            ("lib.rs", "mod a;\nmod b;\nmod c;\nmod d;\n"),
            ("a.rs", "use crate::b::B;"),
            ("b.rs", "use crate::c::C;"),
            ("c.rs", "fn f() { crate::a::f() }"),
            ("d.rs", "use crate::a::A;"),
        ]);
        let graph = graph(&[("x", "x/lib.rs")], &sources);
        assert_eq!(cycles(&graph), [BTreeSet::from(["x/a.rs", "x/b.rs", "x/c.rs"])]);
    }
}
