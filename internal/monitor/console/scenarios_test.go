package console_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// scenarioConfig opens the console to proxies. The user cart may use only one branch of each bucket.
const scenarioConfig = `
kv { console: true }
authorization { users: [
  { user: ada, password: pw-ada }
  { user: bob, password: pw-bob }
  { user: cart, password: pw-cart, kv: [{ bucket: "*", keys: "cart.>", allow: [read, write] }] }
  { user: reader, password: pw-reader, kv: [{ bucket: "*", allow: [read] }] }
] }
`

func TestConsoleAgreesWithCommand(t *testing.T) { runScenarios(t, "agreement") }

func TestViewsFollowTheirData(t *testing.T) { runScenarios(t, "freshness") }

func TestUnfinishedWorkIsKept(t *testing.T) { runScenarios(t, "unfinished") }

func TestReviewsShowTheResult(t *testing.T) { runScenarios(t, "review") }

func TestEffectAgreesWithTable(t *testing.T) {
	node, _ := browserTools(t)
	if _, err := process.Output(exec.Command(node, "web/test/effect.test.js")); err != nil {
		t.Fatal(err)
	}
}

// runScenarios runs a test file that uses web/test/harness.js against a server of its own.
func runScenarios(t *testing.T, name string) {
	node, browser := browserTools(t)
	command, err := process.Command()
	if err != nil {
		t.Fatal(err)
	}
	s := process.New(t, scenarioConfig)
	control := httptest.NewServer(control([]*process.Server{s}))
	defer control.Close()
	proxy := httptest.NewTLSServer(http.StripPrefix("/cleat", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.HTTP})))
	defer proxy.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, node, "--test-reporter=spec", "web/test/"+name+".test.js")
	cmd.Env = append(os.Environ(), "CONSOLE_BROWSER="+browser, "CONSOLE_CLEAT="+command[0], "CONSOLE_CONTROL="+control.URL,
		"CONSOLE_HTTP="+s.HTTP, "CONSOLE_HTTPS="+proxy.URL+"/cleat/console/", "CONSOLE_DIR="+s.Dir, "NATS_URL="+s.URL())
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}
