// Loads modules of src/ without a browser.
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

/** Returns all exports of the files, which are named as `text/parse`. */
export async function importSource(...files) {
  const { outputFiles } = await build({
    stdin: {
      contents: files.map((file) => `export * from "./${file}";`).join(""),
      resolveDir: fileURLToPath(new URL("../../src", import.meta.url)),
    },
    bundle: true,
    format: "esm",
    // The page's clock would keep the process alive.
    banner: { js: "const setInterval = () => {};" },
    write: false,
  });
  return import(`data:text/javascript,${encodeURIComponent(outputFiles[0].text)}`);
}
