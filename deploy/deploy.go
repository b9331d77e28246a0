// Package deploy holds the deployment files that the cleat binary embeds.
package deploy

import _ "embed"

// Alerts are the Prometheus alerting rules.
//
//go:embed alerts.yml
var Alerts []byte
