import { onContentUpdated, type Theme } from "vitepress";
import theme from "vitepress/theme-without-fonts";
import "./style.css";

declare const mermaid: { run(): Promise<void> };

let loaded: Promise<unknown> | undefined;

/** Draws the page's diagrams. The library is large, so only a page with a diagram loads it. */
async function drawDiagrams(): Promise<void> {
  if (!document.querySelector(".mermaid")) return;
  loaded ??= new Promise((onload, onerror) => {
    document.head.append(
      Object.assign(document.createElement("script"), { src: "/mermaid.js", onload, onerror }),
    );
  });
  await loaded;
  await mermaid.run();
}

export default { extends: theme, setup: () => onContentUpdated(drawDiagrams) } satisfies Theme;
