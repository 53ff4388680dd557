// Generates TypeScript types from the OpenAPI document, so that a field renamed in Rust breaks this build.

/** Returns the types and scopes of the calls that `sources` name. Changes to other calls don't change the result. */
export function generateTypes(api, sources) {
  const usedSchemas = new Set();

  function typeOf(schema) {
    if (typeof schema !== "object") return "unknown";
    if (schema.$ref) {
      const name = schema.$ref.split("/").at(-1);
      usedSchemas.add(name);
      return schema.properties ? `${name} & ${objectType(schema)}` : name;
    }
    if ("const" in schema) return JSON.stringify(schema.const);
    if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(" | ");
    const variants = schema.oneOf ?? schema.anyOf;
    if (variants) return `${schema.properties ? `${objectType(schema)} & ` : ""}(${variants.map(typeOf).join(" | ")})`;
    return [schema.type ?? "unknown"]
      .flat()
      .map((type) => {
        if (type === "array") return `Array<${typeOf(schema.items)}>`;
        if (type === "object") return objectType(schema);
        return type === "integer" ? "number" : type;
      })
      .join(" | ");
  }

  function objectType({ properties, required = [], additionalProperties, patternProperties = {} }) {
    if (!properties) return `Record<string, ${typeOf(Object.values(patternProperties)[0] ?? additionalProperties)}>`;
    const fields = Object.entries(properties).map(
      ([name, schema]) => `  ${name}${required.includes(name) ? "" : "?"}: ${typeOf(schema)};\n`,
    );
    return `{\n${fields.join("")}}`;
  }

  function callType({ parameters = [], requestBody, responses }) {
    const fields = parameters
      .map((parameter) => (parameter.$ref ? api.components.parameters[parameter.$ref.split("/").at(-1)] : parameter))
      .filter((parameter) => parameter.in === "path" || parameter.in === "query")
      .map(({ name, required, schema }) => `      ${name}${required ? "" : "?"}: ${typeOf(schema)};\n`);
    const body = requestBody?.content["application/json"]?.schema;
    const answer = responses["200"]?.content?.["application/json"]?.schema;
    const bodyType = body ? typeOf(body) : "undefined";
    return `{\n    parameters: {\n${fields.join("")}    };\n    body: ${bodyType};\n    answer: ${typeOf(answer)};\n  }`;
  }

  const calls = Object.entries(api.paths)
    .flatMap(([path, methods]) => Object.entries(methods).map(([method, call]) => [`"${method.toUpperCase()} ${path}"`, call]))
    .filter(([name]) => sources.includes(name));
  const callTypes = calls.map(([name, call]) => `  ${name}: ${callType(call)};\n`);
  const scopes = calls.map(([name, call]) => `  ${name}: ${JSON.stringify(call["x-scopes"])},\n`);
  const closed = calls.filter(([, call]) => !call["x-restricted-tokens"]).map(([name]) => `  ${name},\n`);
  for (const name of ["ApiError", "Event", "Scope"]) usedSchemas.add(name);
  const schemas = [];
  // The loop also visits the schemas that it adds to the set.
  for (const name of usedSchemas) schemas.push(`export type ${name} = ${typeOf(api.components.schemas[name])};\n`);
  return [
    "// Generated from docs/openapi.json by `npm run build`. Don't edit.\n",
    ...schemas.sort(),
    `export interface Calls {\n${callTypes.join("")}}\n`,
    `/** Each of these scopes allows the call. */\nexport const SCOPES: Record<keyof Calls, Scope[]> = {\n${scopes.join("")}};\n`,
    `/** A token for some queues can't make these calls. */\nexport const CLUSTER_CALLS: Array<keyof Calls> = [\n${closed.join("")}];\n`,
  ].join("\n");
}
