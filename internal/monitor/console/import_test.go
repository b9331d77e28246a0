package console_test

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// importCase is a file of testdata/imports. Keys below "members" belong to the test's session.
type importCase struct {
	Before, After map[string]string
	ValueMax      int32
	File          string
	Prune         bool
	Says          string
	Referred      bool // the console refers the file to the command
}

func TestConsoleAndCommandImportAlike(t *testing.T) {
	node, browser := browserTools(t)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s := process.New(t, "")
	js, err := jetstream.New(s.Connect(t), jetstream.WithDefaultTimeout(wait.Timeout))
	check(err)
	command, err := process.Command()
	check(err)
	cleat := func(args ...string) *exec.Cmd {
		return exec.Command(command[0], append(args, "--no-context", "--timeout", "1m", "-s", s.URL())...)
	}
	prepare := func(bucket string, c importCase) {
		store, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: bucket, MaxValueSize: c.ValueMax,
			Metadata: map[string]string{"cleat.ephemeral": "members.>"}})
		check(err)
		for key, value := range c.Before {
			_, err = store.PutString(t.Context(), key, value)
			check(err)
		}
	}
	verify := func(bucket, said string, c importCase) {
		out, err := process.Output(cleat("kv", "export", bucket, "-o", "json"))
		check(err)
		var got map[string]string
		check(json.Unmarshal([]byte(out), &got))
		if !maps.Equal(got, c.After) || !strings.Contains(strings.ToLower(said), strings.ToLower(c.Says)) {
			t.Errorf("%s has %v after %q, want %v and %q", bucket, got, said, c.After, c.Says)
		}
	}

	files, err := os.ReadDir("testdata/imports")
	check(err)
	cases := map[string]importCase{}
	for _, file := range files {
		data, err := os.ReadFile(filepath.Join("testdata/imports", file.Name()))
		check(err)
		var c importCase
		check(json.Unmarshal(data, &c))
		name := strings.TrimSuffix(file.Name(), ".json")
		cases["console-"+name] = c
		prepare("console-"+name, c)
		prepare(name, c)
		cmd := cleat("kv", "import", name, "-", "--force")
		cmd.Stdin = strings.NewReader(c.File)
		if c.Prune {
			cmd.Args = append(cmd.Args, "--prune", ">")
		}
		said, _ := cmd.CombinedOutput() // Some cases are refused.
		verify(name, string(said), c)
	}

	input, err := json.Marshal(cases)
	check(err)
	cmd := exec.CommandContext(t.Context(), node, "web/test/import.js", browser, "http://"+s.HTTP+"/console/")
	cmd.Stdin = bytes.NewReader(input)
	out, err := process.Output(cmd)
	check(err)
	var said map[string]string
	check(json.Unmarshal([]byte(out), &said))
	for bucket, c := range cases {
		if c.Referred {
			c.After, c.Says = c.Before, "cleat kv import"
		}
		verify(bucket, said[bucket], c)
	}
}
