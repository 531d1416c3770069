// Records the paths that Node's two URL parsers see in request targets:
//
//	node node_paths.js > node_paths.txt
//
// Each line has a target, its path for new URL(), and its path for url.parse(). "-" stands for an error.
const url = require("node:url");

const starts = ["/", "//", "///", "/\\", "/%5C", "/%2F", "/./", "/.//", "/app/", "/app//"];
const names = ["hooks", "%68ooks", "admin", "u@x"];
const ends = ["", "/admin", "//admin", "\\admin", "%5Cadmin", "%2Fadmin", "/../admin", "/.%2E/admin", "/%2e/admin", ";x/admin",
  "#/admin", "%23/admin", "?/admin", "//public"];

function pathOf(parse) {
  try {
    return parse().pathname ?? "-";
  } catch {
    return "-";
  }
}

console.log("# Node", process.version);
for (const target of starts.flatMap((start) => names.flatMap((name) => ends.map((end) => start + name + end)))) {
  console.log(target, pathOf(() => new URL(target, "http://site")), pathOf(() => url.parse(target)));
}
