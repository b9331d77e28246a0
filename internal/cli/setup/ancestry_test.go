package setup

import (
	"maps"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestOutdatedPodSecretsBringBackNoUser(t *testing.T) {
	dir, old := newKubernetes(t)
	run(t, dir, Options{RemoveUsers: []string{"Web_1"}}, time.Now())
	for name, text := range old {
		if path.Dir(name) == secretsDir {
			os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)
		}
	}
	before := files(dir)
	if _, err := Run(dir, Options{}, time.Now()); err == nil || !strings.Contains(err.Error(), "different runs") || !maps.Equal(files(dir), before) {
		t.Fatalf("want a refusal and no change, got %v", err)
	}
	if Check(dir, time.Now()) == nil {
		t.Error("the check passes")
	}

	os.RemoveAll(filepath.Join(dir, secretsDir))
	after, _ := run(t, dir, Options{}, time.Now())
	if _, err := OpenDeployment(dir, time.Now()); err != nil || strings.Contains(after[path.Join(secretsDir, usersFile)], "Web_1") {
		t.Errorf("after generating the Secrets again: %v\n%s", err, after[path.Join(secretsDir, usersFile)])
	}
}
