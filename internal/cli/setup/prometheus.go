package setup

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/deploy"
)

var (
	nonemptyLine = regexp.MustCompile(`(?m)^.`)
	// ruleExpression matches a rule's expr, including the lines that continue it.
	ruleExpression = regexp.MustCompile(`(?m)^ {8}expr: .*(\n {10}.*)*`)
	// metricSelector matches the name of a metric, and its matchers if it has any.
	metricSelector = regexp.MustCompile(`\b(up|(?:cleat|gnatsd|jetstream|kv|raft|storage)_\w+)\b(?:\{([^}]*)\})?`)
)

// notFromPods are the names that metricSelector matches in vain: a label, and a metric that node_exporter serves.
var notFromPods = []string{"cleat_cluster", "cleat_backup_last_complete_timestamp_seconds"}

func (g *generator) prometheusManifests() {
	rules := deploy.Alerts
	if g.Backup != "" {
		rules = slices.Concat(rules, g.renderKubernetes("backup-alert.yml"))
	}
	indented := nonemptyLine.ReplaceAllString(g.ownRules(string(rules)), "  $0")
	g.derive(path.Join(prometheusDir, kustomizationFile), public, g.renderKubernetes("prometheus.yaml"))
	g.derive(path.Join(prometheusDir, "monitors.yaml"), public, g.renderKubernetes("monitors.yaml"))
	g.derive(path.Join(prometheusDir, "rules.yaml"), public, g.renderKubernetes("rules.yaml", "{{rules}}\n", indented))
	g.copy(authorityFile, prometheusDir, public)
}

// ownRules restricts alerting rules to this cluster's pods. The operator loads every cluster's copy into one Prometheus,
// where each must notice that its own pods are absent, and none may repeat another's alerts. The pods are selected by
// name, because monitors that version 0.7 wrote do not add the label cleat_cluster.
func (c Cluster) ownRules(rules string) string {
	own := fmt.Sprintf(`namespace=%q,pod=~"%s-([0-9]+|backup-.+)"`, c.Kubernetes.Namespace, c.ObjectName())
	restrict := func(selector string) string {
		m := metricSelector.FindStringSubmatch(selector)
		if slices.Contains(notFromPods, m[1]) {
			return selector
		}
		return m[1] + "{" + strings.TrimPrefix(m[2]+","+own, ",") + "}"
	}
	rules = ruleExpression.ReplaceAllStringFunc(rules, func(expr string) string { return metricSelector.ReplaceAllStringFunc(expr, restrict) })
	return strings.ReplaceAll(rules, "labels: { ", fmt.Sprintf("labels: { cleat_cluster: %q, ", c.Name))
}
