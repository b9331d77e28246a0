package operator

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/broker"
)

// judge reads an account's JWT and reports whether it counts on this server. Whether it is in force just now is another
// question. With an empty name it may be any account's.
func (s *Accounts) judge(name, token string) (*jwt.AccountClaims, error) {
	c, err := jwt.DecodeAccountClaims(token) // Checks the signature by the issuer that it names.
	switch {
	case err != nil:
		return nil, fmt.Errorf("account %s: cannot decode the JWT: %w", name, err)
	case name != "" && c.Subject != name:
		return nil, fmt.Errorf("account %s: subject does not match jwt content, which is for %s", name, label(c))
	case !nkeys.IsValidPublicAccountKey(c.Subject):
		return nil, fmt.Errorf("%q is not the public key of an account", c.Subject)
	case !slices.Contains(s.o.Keys, c.Issuer):
		return nil, fmt.Errorf("account %s: signed by %s, which is not a trusted key of this server's operator (if it is the operator's identity key: "+
			"operator requires issuer to be a signing key)", label(c), c.Issuer)
	}
	var found jwt.ValidationResults
	c.Validate(&found)
	var errs []error
	for _, i := range found.Issues {
		if i.Blocking && !i.TimeCheck {
			errs = append(errs, errors.New(i.Description))
		}
	}
	for cluster := range clustersOf(c) { // order: any one is enough
		if err := broker.CheckMappings(broker.MappingsIn(cluster, mappings(c))); err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) > 0 {
		return nil, fmt.Errorf("account %s: validation errors: %w", label(c), errors.Join(errs...))
	}
	return c, nil
}

// clustersOf are the names of clusters for which the account has mappings of their own, and "" for the others.
func clustersOf(c *jwt.AccountClaims) map[string]bool {
	names := map[string]bool{"": true}
	for _, to := range c.Mappings {
		for _, d := range to {
			names[d.Cluster] = true
		}
	}
	return names
}

// label names an account for people who read a log.
func label(c *jwt.AccountClaims) string {
	if c.Name == "" {
		return c.Subject
	}
	return c.Name + " (" + c.Subject + ")"
}

// remark logs what of a JWT has no effect. Nothing of it protects anybody or anything: it is about stats and paths.
func (s *Accounts) remark(c *jwt.AccountClaims) {
	var idle []string
	if c.ClusterTraffic == jwt.ClusterTrafficOwner {
		idle = append(idle, "cluster_traffic: replication uses dedicated connections")
	}
	for _, e := range c.Exports {
		if e.Latency != nil {
			idle = append(idle, fmt.Sprintf("service_latency of export %q: latency tracking is not supported", e.Subject))
		}
	}
	if len(idle) > 0 {
		s.o.Logger.Warn("Account JWT has settings that this server ignores", "account", label(c), "settings", strings.Join(idle, "; "))
	}
}
