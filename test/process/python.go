package process

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// Python returns the path of a Python interpreter that has nats-py and uvloop: the one that "make deps" has installed, or
// else $PYTHON. Without either, it skips the test, which is a failure in CI and in the long suites.
func Python(t testing.TB) string {
	t.Helper()
	root, err := Root()
	if err != nil {
		t.Fatal(err)
	}
	venv := filepath.Join(root, "bin", "venv")
	if _, err := os.Stat(filepath.Join(venv, ".cleat-requirements")); err == nil {
		return filepath.Join(venv, "bin", "python3")
	}
	python, err := exec.LookPath(os.Getenv("PYTHON"))
	if err != nil {
		t.Skip("the Python environment is missing: install Python 3.11 or later, and run make deps")
	}
	return python
}
