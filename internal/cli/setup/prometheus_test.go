package setup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/deploy"
)

func promtool(t *testing.T, args ...string) {
	t.Helper()
	if _, err := exec.LookPath("promtool"); err != nil && os.Getenv("CI") == "" {
		t.Skip("promtool is missing; on Debian: apt-get install prometheus")
	}
	if out, err := exec.Command("promtool", args...).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

func TestScrapeConfigurationNamesTheCluster(t *testing.T) {
	f := newFixture(t)
	if text := f.read("prometheus/prometheus.yml"); strings.Count(text, fmt.Sprintf("cleat_cluster: %q", filepath.Base(f.dir))) != 2 {
		t.Error(text)
	}
	promtool(t, "check", "config", filepath.Join(f.dir, "prometheus/prometheus.yml"))
}

// scenario is a test of deploy/alerts_test.yml.
type scenario struct {
	Name, Interval string
	Input          []series `yaml:"input_series"`
	Checks         []check  `yaml:"promql_expr_test"`
}

type series struct{ Series, Values string }

type check struct {
	Expr    string
	Time    string `yaml:"eval_time"`
	Samples []any  `yaml:"exp_samples"`
}

// labeled returns a scenario's series with more labels.
func (s scenario) labeled(labels string) (all []series) {
	for _, in := range s.Input {
		name, own, _ := strings.Cut(strings.TrimSuffix(in.Series, "}"), "{")
		all = append(all, series{name + "{" + labels + "," + own + "}", in.Values})
	}
	return all
}

// A neighbor with the same instances, groups and backup target is healthy in every respect that a rule aggregates.
var neighbor = func() (s scenario) {
	for _, instance := range []string{"a", "b", "c", "d", "e"} {
		for metric, values := range map[string]string{
			`up{job="cleat",`: "1x40", `up{job="cleat-backup",`: "1x40", `gnatsd_healthz_status{job="cleat",`: "0x40",
			`gnatsd_varz_jetstream_meta_cluster_size{job="cleat",`: "5x40", `raft_group_applied_index{group="g",`: "1x40",
			`cleat_config_users_digest{cluster_name="test",version="1",`: "9x40", `cleat_backup_age_seconds{target="t",`: "1x40",
			`kv_op_seconds_bucket{op="put",le="0.1",`: "0+9000x40", `kv_op_seconds_bucket{op="put",le="1",`: "0+9000x40",
			`kv_op_seconds_bucket{op="put",le="+Inf",`: "0+9000x40",
		} {
			s.Input = append(s.Input, series{fmt.Sprintf("%sinstance=%q}", metric, instance), values})
		}
	}
	return s
}()

// Each scenario of a single cluster must fire the same alerts beside a healthy one, and none for that one.
func TestNeighborChangesNoAlert(t *testing.T) {
	var generated string
	for _, name := range []string{"prod", "prod-2"} {
		all, _ := run(t, filepath.Join(t.TempDir(), name), Options{Kubernetes: onKubernetes}, time.Now())
		_, spec, _ := strings.Cut(all["prometheus/rules.yaml"], "groups:\n")
		generated += strings.Replace(spec, "name: cleat", "name: "+name, 1)
	}
	generated = "groups:\n" + generated
	const prodPod = `namespace="123",pod="cleat-prod-0"`
	for name, c := range map[string]struct{ rules, own, other string }{
		"labels":                     {string(deploy.Alerts), `cleat_cluster="prod"`, `cleat_cluster="staging"`},
		"namespaces":                 {string(deploy.Alerts), `namespace="prod"`, `namespace="staging"`},
		"generated in one namespace": {generated, prodPod, `namespace="123",pod="cleat-prod-2-0"`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var file struct {
				Rules    []string `yaml:"rule_files"`
				Interval string   `yaml:"evaluation_interval"`
				Tests    []scenario
			}
			text, _ := os.ReadFile("../../../deploy/alerts_test.yml")
			if err := yaml.Unmarshal(text, &file); err != nil {
				t.Fatal(err)
			}
			all := file.Tests
			file.Tests = nil
			for _, s := range all {
				// The shipped rules cannot know a cluster that they have never seen. Every copy of the generated ones
				// covers the scheduled backups of all clusters, so those are tested alone.
				skip := map[bool]string{false: "service discovery finds no server", true: "a scheduled backup is overdue"}[c.rules == generated]
				if s.Name != skip && !strings.HasPrefix(s.Name, "two clusters") {
					s.Input = append(s.labeled(c.own), neighbor.labeled(c.other)...)
					file.Tests = append(file.Tests, s)
				}
			}
			f := fixture{t, t.TempDir()}
			text, _ = yaml.Marshal(file)
			f.write("alerts.yml", c.rules)
			f.write("test.yml", string(text))
			promtool(t, "test", "rules", filepath.Join(f.dir, "test.yml"))
		})
	}
}

// A new rule must not mix clusters either, nor use a metric that ownRules overlooks.
func TestEveryRuleKeepsClustersApart(t *testing.T) {
	mixing := regexp.MustCompile(`\b(sum|min|max|avg|count|group) ?\(|\bby \((?:[^n]|n[^a])|without \([^)]*(namespace|cleat_cluster)`)
	c := Cluster{Name: "prod", Kubernetes: &onKubernetes}
	all := ruleExpression.FindAllString(c.ownRules(string(deploy.Alerts)), -1)
	if want := strings.Count(string(deploy.Alerts), "- alert:"); len(all) != want {
		t.Fatalf("found %d of %d expressions", len(all), want)
	}
	for _, expr := range all {
		if mixing.MatchString(expr) || !strings.Contains(expr, `namespace="123"`) && !strings.Contains(expr, "cleat_backup_last_complete") {
			t.Error(expr)
		}
	}
}
