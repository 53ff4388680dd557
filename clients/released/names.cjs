// Prints the exports of the TypeScript client in a folder: each name, each public member, and each number of arguments that a call accepts.
const ts = require("../typescript/node_modules/typescript");

const files = ["index", "otel", "testing"].map((name) => `${process.argv[2]}/src/${name}.ts`);
const program = ts.createProgram(files, { module: ts.ModuleKind.NodeNext, target: ts.ScriptTarget.ESNext, strict: true });
const checker = program.getTypeChecker();
const isOurs = ({ declarations = [] }) => declarations.some((it) => it.getSourceFile().fileName.startsWith(process.argv[2]));

/** @param {string} path @param {ts.Type} type @param {boolean} withMembers */
function print(path, type, withMembers) {
  console.log(path);
  for (const { minArgumentCount, parameters } of [...type.getCallSignatures(), ...type.getConstructSignatures()]) {
    for (let count = minArgumentCount; count <= parameters.length; count++) console.log(`${path}(${count} arguments)`);
  }
  for (const member of withMembers ? type.getProperties() : []) {
    if (isOurs(member) && !/^(#|__)/.test(member.name)) print(`${path}.${member.name}`, checker.getTypeOfSymbol(member), false);
  }
}

for (const file of files) {
  for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file)))) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const path = `${file.split("/").at(-1)}: ${exported.name}`;
    if (symbol.flags & ts.SymbolFlags.Value) print(path, checker.getTypeOfSymbol(symbol), true);
    if (symbol.flags & ts.SymbolFlags.Type) print(`${path} (type)`, checker.getDeclaredTypeOfSymbol(symbol), true);
  }
}
