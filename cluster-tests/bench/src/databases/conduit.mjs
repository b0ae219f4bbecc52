// The two measured routes of the RealWorld example, on Node's own HTTP server and SQLite, without a framework.
//
// usage: node conduit.mjs PORT DATABASE RECORDS.json
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { DatabaseSync } from "node:sqlite";

/** @typedef {Record<string, import("node:sqlite").SQLOutputValue>} Row */

const [port, file, records] = process.argv.slice(2);
const db = new DatabaseSync(file);
db.exec(`
  pragma journal_mode = wal;
  create table users (id integer primary key, username text unique, email text unique, bio text, image text);
  create table articles (
    id integer primary key, author integer references users, title text, description text, body text,
    tagList text, favoritesCount integer, createdAt text, updatedAt text
  );
  create index by_author on articles (author);
`);

const { users, articles } = JSON.parse(readFileSync(records, "utf8"));
const addUser = db.prepare("insert into users (id, username, email) values (:id, :username, :email)");
const addArticle = db.prepare(`insert into articles
  values (:id, :author, :title, :description, :body, :tagList, :favoritesCount, :createdAt, :updatedAt)`);
db.exec("begin");
for (const user of users) addUser.run(user);
for (const article of articles) addArticle.run({ ...article, tagList: JSON.stringify(article.tagList) });
db.exec("commit");

const columns = "a.id, title, description, tagList, favoritesCount, createdAt, updatedAt, username, bio, image";
const tables = "articles a join users u on u.id = a.author";
const one = db.prepare(`select ${columns}, body from ${tables} where a.id = ?`);
const page = db.prepare(`select ${columns} from ${tables} order by a.id desc limit ? offset ?`);
const count = db.prepare("select count(*) as count from articles");

/** @param {Row} row */
function render(row) {
  return {
    slug: `${String(row.title).toLowerCase().replace(/\W+/g, "-")}-${row.id}`,
    title: row.title,
    description: row.description,
    body: row.body,
    tagList: JSON.parse(String(row.tagList)),
    createdAt: row.createdAt,
    updatedAt: row.updatedAt,
    favorited: false,
    favoritesCount: row.favoritesCount,
    author: { username: row.username, bio: row.bio, image: row.image, following: false },
  };
}

/** @param {URL} url */
function handle({ pathname, searchParams }) {
  if (pathname.endsWith("/api/articles")) {
    const rows = page.all(Number(searchParams.get("limit") ?? 20), Number(searchParams.get("offset") ?? 0));
    return { articles: rows.map(render), articlesCount: count.get()?.count };
  }
  const row = one.get(Number(/\/api\/articles\/[^/]*?(\d+)$/.exec(pathname)?.[1] ?? -1));
  return row && { article: render(row) };
}

createServer((request, response) => {
  const result = handle(new URL(request.url ?? "/", "http://localhost"));
  const body = JSON.stringify(result ?? { error: "not found" });
  response.writeHead(result ? 200 : 404, { "content-type": "application/json", "content-length": Buffer.byteLength(body) });
  response.end(body);
}).listen(Number(port), "127.0.0.1");
