package console_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// TestTimelineOfAgedBuckets undoes the first change to a key that was stable for longer than the window.
func TestTimelineOfAgedBuckets(t *testing.T) {
	node, browser := browserTools(t)
	a := process.StartAged(t, process.AgedOptions{Day: time.Second, RetainDays: 2})
	for _, traffic := range process.Traffics {
		a.Add(t, string(traffic), traffic)
	}
	a.Age(t)
	mistakes := map[string]uint64{}
	for _, b := range a.Buckets {
		b.Hold(t)
		mistakes[b.Name] = b.Put(t, "once.a", "wrong")
	}
	encoded, err := json.Marshal(mistakes)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, node, "--test", "--test-reporter=spec", "web/test/aged.test.js")
	cmd.Env = append(os.Environ(), "CONSOLE_BROWSER="+browser, fmt.Sprintf("CONSOLE_0=http://%s/console/", a.Servers[0].HTTP), "CONSOLE_MISTAKES="+string(encoded))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, b := range a.Buckets {
		e, err := b.KV.Get(t.Context(), "once.a")
		if err != nil {
			t.Fatal(err)
		}
		if string(e.Value()) != "1" {
			t.Errorf("%s has %q", b.Name, e.Value())
		}
		if out, err := a.Shell("cleat kv log " + b.Name + " --limit 1 -o csv | grep -F 'bad deploy'").CombinedOutput(); err != nil {
			t.Errorf("the rollback of %s lacks its reason: %v\n%s", b.Name, err, out)
		}
	}
}
