package guide

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// withPython omits the Python commands and their output if nats-py is not installed, so that the rest of the page is
// still tested.
func (r *reader) withPython(blocks []block) []block {
	isPython := func(b block) bool { return b.language == "sh" && strings.HasPrefix(b.text, "python3 ") }
	if !slices.ContainsFunc(blocks, isPython) {
		return blocks
	}
	if exec.Command("python3", "-c", "import nats.js").Run() == nil {
		return blocks
	}
	r.t.Run("python", func(t *testing.T) { t.Skip("nats-py is missing; run: pip install nats-py") })
	var rest []block
	for i, b := range blocks {
		isOutput := b.language == "output" && i > 0 && isPython(blocks[i-1])
		if !isPython(b) && !isOutput {
			rest = append(rest, b)
		}
	}
	return rest
}
