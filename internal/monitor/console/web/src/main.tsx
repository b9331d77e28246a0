import { render } from "preact";
import { enter } from "./session";
import { Shell } from "./views/shell";

void enter();
render(<Shell />, document.body);
