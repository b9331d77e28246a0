package jetstream

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLogNamesTheSettingThatRefusesACreation(t *testing.T) {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close() })
	s := startServer(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	s.create(keyBucket("b", ""))
	if got := s.request(apiPrefix+"STREAM.CREATE.KV_b", "", keyBucket("b", `"max_bytes":4096,`)).data; !strings.Contains(got, "10058") {
		t.Fatalf("the reply is %s", got)
	}
	if text, _ := os.ReadFile(log.Name()); !strings.Contains(string(text), `requested_changes="max_bytes: `) {
		t.Errorf("the log is:\n%s", text)
	}
}
