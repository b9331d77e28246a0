package main

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The advice of each step fits the state of the migration and names the server that it is meant for.
func TestAdoptAdvice(t *testing.T) {
	old, cleat := startNATS(t, 1), startProcess(t, t.TempDir()).ports.Nats[0]
	from := strings.Replace(old, "nats://", "nats://s3cr3t@", 1)
	step := func(code int, args string, want ...string) {
		t.Helper()
		words := strings.Fields(args)
		cmd := adoptCLI(t, words[0], from, cleat, words[1:]...)
		out, _ := cmd.CombinedOutput()
		if got := cmd.ProcessState.ExitCode(); got != code || strings.Contains(string(out), "s3cr3t") {
			t.Fatalf("adopt %s: exit code %d, want %d and no token:\n%s", args, got, code, out)
		}
		for _, text := range want {
			if !strings.Contains(string(out), text) {
				t.Errorf("adopt %s does not print %q:\n%s", args, text, out)
			}
		}
	}
	step(3, "check", "nothing to migrate")

	reader, err := nats.Connect(old, nats.Name("forgotten reader"))
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	js, err := jetstream.New(reader)
	if err != nil {
		t.Fatal(err)
	}
	for _, bucket := range []string{"A", "B"} {
		if _, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: bucket}); err != nil {
			t.Fatal(err)
		}
	}
	flags := " --server " + cleat + " --no-context\n"
	both := " --from " + strings.Replace(from, "s3cr3t", "TOKEN", 1) + flags
	step(0, "check", "2 of 2 streams can be migrated")
	step(0, "switch A --force", "stale", `name "forgotten reader"`, "cleat adopt back A"+both, "cleat adopt finish A"+both)
	step(0, "check", "1 of 1 streams can be migrated", "1 stream already migrated", "forgotten reader")
	step(0, "back --force", "stale", "cleat adopt check"+both)
	step(4, "check A", "nats stream rm KV_A"+flags, "no stream can be migrated")
	step(4, "check A -o json", "nats stream rm KV_A --server "+cleat)
	step(0, "switch B --force -o json", "forgotten reader")
	step(0, "finish --force", "Keep the old server running. These streams are not migrated: KV_A")
}
