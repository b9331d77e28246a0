import { fileURLToPath } from "node:url";
import { defineConfig, type Plugin } from "vite";

// "npm run dev" shows the page as it is edited, with the store and the stats of a running server.
const server = process.env.CLEAT_MONITOR ?? "http://127.0.0.1:8222";

// The client comes without its nkeys; src/nkeys.ts loads them when they are needed.
const nkeysLater: Plugin = {
  name: "nkeys-later",
  enforce: "pre",
  apply: "build",
  resolveId(what, by) {
    return what === "@nats-io/nkeys" && by?.includes("/nats-core/") ? fileURLToPath(new URL("src/nkeys.ts", import.meta.url)) : null;
  },
};

export default defineConfig(({ command }) => ({
  plugins: [nkeysLater],
  base: command === "serve" ? "/console/" : "./",
  server: {
    host: "127.0.0.1",
    proxy: {
      "^/(varz|jsz|healthz|metrics|console/socket)": { target: server, ws: true, changeOrigin: true, headers: { origin: server } },
    },
  },
  // Files keep their names from build to build: they are committed, and browsers ask each time whether they have changed.
  build: {
    outDir: "../dist",
    emptyOutDir: true,
    target: "es2022",
    license: { fileName: "licenses.md" }, // of the bundled packages, for releases
    modulePreload: false,
    assetsInlineLimit: 0,
    rollupOptions: {
      output: {
        entryFileNames: "[name].js",
        chunkFileNames: "[name].js",
        assetFileNames: "[name][extname]",
      },
    },
  },
}));
