//! The order of a decoded object's fields, which scripts may have hashed or signed.

use super::*;

const NAMES: [&str; 9] = ["id", "", "i", "name", "a", "ab", "b", "\\u00e9", "price"];
const VALUES: [&str; 7] =
    ["1", "null", "{}", r#"{"id":2}"#, r#"[1,{"a":1},{"a":2}]"#, "false", "19.989999999999998001"];

#[test]
fn an_object_in_an_array_is_the_same_as_one_that_is_decoded_alone() {
    let source = "local function shown(item)
            local before = kvdb.json.encode(item)
            if type(item) == 'table' and #item == 0 then item.added, item.more = 1, 2 end
            return before .. kvdb.json.encode(item)
        end
        for at, item in ipairs(kvdb.json.decode(kvdb.var.all)) do
            local own, alone = shown(item), shown(kvdb.json.decode(kvdb.var['item' .. at]))
            assert(own == alone, own .. ' is not ' .. alone)
        end
        kvdb.print('same')";
    let mut random = fastrand::Rng::with_seed(3);
    for _ in 0..300 {
        let (mut world, mut items) = (world(), Vec::new());
        let mut names: Vec<_> = (0..random.usize(..9)).map(|_| NAMES[random.usize(..9)]).collect();
        for at in 1..=5 {
            match random.u8(..12) {
                0 => _ = names.pop(),
                1 => names.insert(random.usize(..=names.len()), NAMES[random.usize(..9)]),
                2 => random.shuffle(&mut names),
                _ => {}
            }
            let values = if random.u8(..8) == 0 { VALUES.len() } else { VALUES.len() - 1 };
            let fields =
                names.iter().map(|name| format!("\"{name}\":{}", VALUES[random.usize(..values)]));
            let object = format!("{{{}}}", fields.collect::<Vec<_>>().join(","));
            items.push(if random.u8(..10) == 0 {
                VALUES[random.usize(..6)].to_owned()
            } else {
                object
            });
            world = world.var(&format!("item{at}"), &items[at - 1]);
        }
        assert_eq!(world.var("all", &format!("[{}]", items.join(","))).prints(source), "same");
    }
}

#[test]
fn an_object_has_the_order_of_a_grown_table_and_one_cost_whatever_the_vm_has_decoded_before() {
    let source = r#"for count = 0, 70 do
            local grown, parts = {}, {}
            for at = 1, count do
                local name = kvdb.var.prefix .. (at % 66)
                grown[name], parts[at] = at, `"{name}":{at}`
            end
            local decoded = kvdb.json.decode("{" .. table.concat(parts, ",") .. "}")
            decoded.added, grown.added = 1, 1
            assert(kvdb.json.encode(decoded) == kvdb.json.encode(grown), count)
        end"#;
    let mut world = world();
    for prefix in ["a", "a name with which the names exceed their limit", "b", "c"] {
        world = world.var("prefix", prefix);
        let fuel = [(); 3]
            .map(|()| world.run(source))
            .map(|run| run.result.map(|_| run.cost.fuel).unwrap());
        assert_eq!(fuel, [fuel[0]; 3]);
    }
}
