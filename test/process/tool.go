package process

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

// toolVersion pins the official nats tool. It is not in go.mod, so that its dependencies do not become cleat's.
const toolVersion = "v0.4.0"

// Tool returns the path of the official nats tool, which it builds once for each checkout.
var Tool = sync.OnceValues(func() (string, error) {
	root, err := Root()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(root, "bin", "test", "natscli-"+toolVersion)
	path := filepath.Join(dir, "nats")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	// Tests of other packages may build it at the same time, so the finished file is moved into place.
	fresh := fmt.Sprintf("%s.%d", dir, os.Getpid())
	defer func() { _ = os.RemoveAll(fresh) }()
	install := exec.Command("go", "install", "github.com/nats-io/natscli/nats@"+toolVersion)
	install.Env = append(os.Environ(), "GOBIN="+fresh)
	if out, err := install.CombinedOutput(); err != nil {
		return "", fmt.Errorf("process: build the nats tool: %w\n%s", err, out)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	return path, os.Rename(filepath.Join(fresh, "nats"), path)
})
