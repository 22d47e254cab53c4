import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { defineConfig, type Plugin } from "vitest/config";

const STATIC = join(import.meta.dirname, "../etcd_server/transport/http/console/static");

/** The server keeps only compressed files, and sends them as they are. */
const compress: Plugin = {
  name: "compress",
  apply: "build",
  closeBundle() {
    for (const name of readdirSync(STATIC)) {
      const path = join(STATIC, name);
      writeFileSync(`${path}.gz`, gzipSync(readFileSync(path), { level: 9 }));
      rmSync(path);
    }
  },
};

export default defineConfig({
  base: "./",
  plugins: [compress],
  // Only an emergency exit: the machine may be busy.
  test: { testTimeout: 120_000 },
  build: {
    outDir: STATIC,
    emptyOutDir: true,
    assetsDir: "",
    // The Content-Security-Policy permits no data: URL.
    assetsInlineLimit: 0,
    license: { fileName: "licenses.txt" },
    target: ["chrome123", "firefox128", "safari17.5"],
    modulePreload: false,
    chunkSizeWarningLimit: 700,
  },
});
