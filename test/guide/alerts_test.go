package guide

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

func TestAlertRules(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile("../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	rules, scenarios, runbooks := read("deploy/alerts.yml"), read("deploy/alerts_test.yml"), read("docs/alerts.md")
	alerts := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(rules, -1)
	if len(alerts) == 0 {
		t.Fatal("no alerts found")
	}
	for _, m := range alerts {
		if !strings.Contains(rules, "docs/alerts.md#"+strings.ToLower(m[1])+"\n") || !strings.Contains(runbooks, "\n## "+m[1]+"\n") {
			t.Errorf("%s has no runbook", m[1])
		}
		if !strings.Contains(scenarios, `"`+m[1]+`"`) {
			t.Errorf("%s fires in no scenario", m[1])
		}
	}
	promtool, err := exec.LookPath("promtool")
	if err != nil && os.Getenv("CI") == "" {
		t.Skip("promtool is missing; on Debian: apt-get install prometheus")
	}
	if out, err := exec.Command(promtool, "test", "rules", "../../deploy/alerts_test.yml").CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}
