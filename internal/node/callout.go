package node

import (
	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/callout"
	"github.com/cleatkv/cleat/internal/config"
)

// makeCallout gives the server its key, and the way to ask services who may connect.
func (n *node) makeCallout() (id string, err error) {
	key, err := nkeys.CreateServer()
	if err != nil {
		return "", err
	}
	if id, err = key.PublicKey(); err != nil {
		return "", err
	}
	n.callout, err = callout.New(n.broker, key, func() jwt.ServerID {
		s := n.front.Describe()
		return jwt.ServerID{Name: s.Name, Host: s.Host, ID: s.ID, Version: s.Version, Cluster: s.Cluster, Tags: s.Tags}
	})
	return id, err
}

// delegate has the service that a configuration names decide who may connect.
func delegate(o *auth.Options, c *config.Config) {
	o.AccountDefaults = make(map[string]*auth.Rules)
	for _, a := range c.Accounts {
		if a.DefaultPermissions != nil {
			o.AccountDefaults[a.Name] = rules(a.DefaultPermissions)
		}
	}
	if x := c.Auth.Callout; x != nil {
		o.Callout = &auth.Callout{Account: x.Account, Exempt: x.AuthUsers, XKey: x.XKey, Issuer: x.Issuer, Accounts: x.AllowedAccounts}
	}
}
