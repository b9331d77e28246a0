package hosts

import (
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// engine is podman with a store of its own.
type engine struct {
	*testing.T
	dir string
}

func (e engine) try(args ...string) (string, error) {
	// Use runc, because podman's default runtime, crun, starts no container on a machine that mixes cgroup v1 and v2.
	own := []string{"--root", e.dir + "/images", "--runroot", e.dir + "/r", "--storage-driver", "vfs", "--runtime", "runc"}
	out, err := exec.Command("podman", append(own, args...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("podman %s: %w\n%s", args, err, out)
	}
	return string(out), err
}

func (e engine) podman(args ...string) string {
	e.Helper()
	out, err := e.try(args...)
	if err != nil {
		e.Fatal(err)
	}
	return out
}

// container is a server whose client port is published at url.
type container struct {
	engine
	url, log string
}

// start replaces the container. line is what follows "podman run", and the test's own volume is mounted at /data.
func (e engine) start(line string) container {
	e.Helper()
	address, err := port.Address()
	if err != nil {
		e.Fatal(err)
	}
	volume := hex.EncodeToString([]byte(e.Name()))
	const limits = "--ulimit nofile=4096 --ulimit nproc=4096" // The defaults exceed the hard limits of some machines.
	e.podman(strings.Fields(fmt.Sprintf("run --detach --replace --pull=never --name cleat %s -p %s:4222 -v %s:/data %s",
		limits, address, volume, line))...)
	c := container{engine: e, url: address}
	wait.For(e, "the server is ready", func() error {
		c.log = e.podman("logs", "cleat")
		if !strings.Contains(c.log, "Server is ready") {
			return fmt.Errorf("the log so far:\n%s", c.log)
		}
		return nil
	})
	return c
}

// kv runs a command outside the container.
func (c container) kv(args string) (string, error) {
	return process.Output(exec.Command(current(c.T), strings.Fields("kv "+args+" --timeout 30s -s "+c.url)...))
}

func (c container) wantValue(login string) {
	c.Helper()
	if out, err := c.kv("get b k --raw " + login); err != nil || strings.TrimSpace(out) != "v" {
		c.Fatalf("got %q, %v\n%s", out, err, c.log)
	}
}

func (c container) putValue(login string) {
	c.Helper()
	for _, args := range []string{"add b ", "put b k v "} {
		if _, err := c.kv(args + login); err != nil {
			c.Fatalf("%v\n%s", err, c.log)
		}
	}
}

func (c container) wantLog(text string, want bool) {
	c.Helper()
	if strings.Contains(c.log, text) != want {
		c.Errorf("%q in the log: %v\n%s", text, !want, c.log)
	}
}

func TestPodman(t *testing.T) {
	effort.Long(t)
	s := &site{T: t, dir: t.TempDir()}
	s.pack(current(t), currentVersion)
	e := engine{t, s.dir}
	e.podman("load", "-i", s.shared(currentVersion+"/cleat-"+currentVersion+"-image.tar"))
	e.podman("image", "exists", "cleat:"+currentVersion)
	t.Cleanup(func() { e.podman("rm", "--force", "--ignore", "cleat") })
	const login, noUsers = "--user app --password pw", "No users are configured"
	file := filepath.Join(s.dir, "nats.conf")
	s.must(os.WriteFile(file, []byte("jetstream {}\n"), 0o644))

	for _, line := range []string{
		"cleat", "cleat -js", "cleat -DV -js", "cleat -js -m 8222", "cleat -js -sd /data/nats", "cleat -js --user app --pass pw",
		"-v FILE:/etc/nats.conf cleat -c /etc/nats.conf", "--entrypoint /nats-server cleat -js", "--entrypoint nats-server cleat -js",
	} {
		t.Run(line, func(t *testing.T) {
			e, line := engine{t, s.dir}, strings.Replace(line, "FILE", file, 1)
			e.start(line).putValue(login)
			c := e.start(line)
			c.wantValue(login)
			c.wantLog(noUsers, !strings.Contains(line, "--pass"))
		})
	}

	// Without its variable, the image behaves as that of version 0.7, whose default arguments these are.
	const old, oldDefaults = "--env CLEAT_IMAGE_VOLUME= cleat ", "--addr 0.0.0.0 --store_dir /data"
	t.Run("old data in the volume", func(t *testing.T) {
		e := engine{t, s.dir}
		e.start(old + oldDefaults).putValue("")
		e.start("cleat -js").wantValue("")
		e.start("cleat --user app --pass pw").wantValue(login)
		e.start(old + "-js -sd /data/cleat-data")
		c := e.start("cleat")
		c.wantValue("")
		c.wantLog("using /data and ignoring /data/cleat-data", true)
		e.start("cleat -js").wantLog("using /data/cleat-data and ignoring /data", true)
	})
	t.Run("old data in cleat-data", func(t *testing.T) {
		e := engine{t, s.dir}
		e.start(old + "-a 0.0.0.0").putValue("")
		c := e.start("cleat -js")
		c.wantLog("Accepting local connections only", true)
		if _, err := c.kv("get b k"); err == nil {
			t.Error("the server has become reachable")
		}
		e.podman("exec", "cleat", "cleat", "kv", "get", "b", "k")
		e.start("cleat --user app --pass pw").wantValue(login)
	})
	t.Run("compose", func(t *testing.T) {
		var compose struct {
			Services map[string]struct {
				Image       string
				Command     []string
				Healthcheck struct{ Test []string }
			}
		}
		text, err := os.ReadFile("../../deploy/compose-single.yaml")
		if err == nil {
			err = yaml.Unmarshal(text, &compose)
		}
		if err != nil {
			t.Fatal(err)
		}
		e, service := engine{t, s.dir}, compose.Services["nats"]
		e.start(service.Image + " " + strings.Join(service.Command, " "))
		wait.For(t, "the health check passes", func() error {
			_, err := e.try(append([]string{"exec", "cleat"}, service.Healthcheck.Test[1:]...)...)
			return err
		})
	})
}
