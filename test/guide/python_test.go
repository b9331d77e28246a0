package guide

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// withPython makes the nats-py that scripts/deps.sh installed importable. If Python cannot import it, the result omits
// the Python commands and their output, so that the rest of the page is still tested.
func (r *reader) withPython(blocks []block) []block {
	isPython := func(b block) bool { return b.language == "sh" && strings.HasPrefix(b.text, "python3 ") }
	if !slices.ContainsFunc(blocks, isPython) {
		return blocks
	}
	path, err := filepath.Abs("site-packages")
	if err != nil {
		r.t.Fatal(err)
	}
	if inherited := os.Getenv("PYTHONPATH"); inherited != "" {
		path += string(os.PathListSeparator) + inherited
	}
	r.env = append(r.env, "PYTHONPATH="+path)
	probe := exec.Command("python3", "-c", "import nats.js")
	probe.Env = r.env
	if probe.Run() == nil {
		return blocks
	}
	r.t.Log("the Python example is not tested because nats-py is missing; run make deps")
	var rest []block
	for i, b := range blocks {
		isOutput := b.language == "output" && i > 0 && isPython(blocks[i-1])
		if !isPython(b) && !isOutput {
			rest = append(rest, b)
		}
	}
	return rest
}
