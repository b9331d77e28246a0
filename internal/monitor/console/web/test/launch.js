// @ts-check
// Starts Chromium for tests that open many windows.
import { chromium } from "playwright-core";

// Chromium preloads its own web UI for every window, which takes more CPU than the window does. The switch that turns
// this off replaces Playwright's, so the second list repeats the features that Playwright turns off on Linux.
const disabledFeatures = [
  ["WebUIOmniboxPopup", "WebUIOmniboxAimPopup", "PreloadTopChromeWebUI"],
  ["AvoidUnnecessaryBeforeUnloadCheckSync", "DestroyProfileOnBrowserClose", "HttpsUpgrades", "HttpsFirstBalancedModeAutoEnable", "LensOverlay",
    "MediaRouter", "PaintHolding", "SuppressFullscreenFromUnfocusedView", "ThirdPartyStoragePartitioning", "AvoidCorsURLLoaderRestartOnRedirect",
    "OptimizationHints", "NetworkTimeServiceQuerying", "AimEnabled", "PreconnectToSearch"],
].flat();

/** @param {string | undefined} executablePath */
export function launch(executablePath) {
  const args = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  args.push(`--disable-features=${disabledFeatures}`);
  if (process.getuid?.() === 0) args.push("--no-sandbox");
  return chromium.launch({ executablePath, args });
}
