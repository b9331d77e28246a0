package node

import (
	"log/slog"
	"math"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// frontOptions translates a configuration into what the client front end needs.
func frontOptions(c *config.Config, t *server.TLS, op *auth.Operator, ask auth.Asker, log *slog.Logger) (server.Options, error) {
	o := server.Options{
		Name:      c.ServerName,
		Version:   config.ProtocolVersion,
		GitCommit: config.Commit,
		Host:      c.Host,
		Port:      c.Port,
		Advertise: c.ClientAdvertise,

		Tags:     c.ServerTags,
		Metadata: monitor.Metadata(c),

		JetStream:   c.JetStream.Enabled,
		Domain:      c.JetStream.Domain,
		NoAdvertise: c.Cluster.NoAdvertise,
		AuthTimeout: c.Auth.Timeout,
		TLS:         t,

		ConnectionsMax:   c.Limits.MaxConnections,
		SubscriptionsMax: c.Limits.MaxSubscriptions,
		TokensMax:        c.Limits.MaxSubTokens,
		ControlLineMax:   c.Limits.MaxControlLine,
		PayloadMax:       c.Limits.MaxPayload,
		PendingMax:       int(min(c.Limits.MaxPending, math.MaxInt)),
		WriteDeadline:    c.Limits.WriteDeadline,
		PingInterval:     c.Limits.PingInterval,
		PingMax:          c.Limits.PingMax,
		NoHeaders:        c.Limits.NoHeaderSupport,

		LameDuckDuration: c.LameDuck.Duration,
		LameDuckGrace:    c.LameDuck.Grace,

		Logger: log,
	}
	if c.Cluster.Enabled() {
		o.Cluster = c.Cluster.Name
	}
	var err error
	o.Auth, err = authenticator(c, op, ask)
	return o, err
}

// authenticator judges clients by the users of the configuration.
func authenticator(c *config.Config, op *auth.Operator, ask auth.Asker) (*auth.Authenticator, error) {
	o := auth.Options{
		Token: c.Auth.Token, Username: c.Auth.User, Password: c.Auth.Password,
		NoAuthUser: c.NoAuthUser,
		Anonymous:  !c.AuthRequired(), // Users of the system account alone leave the global account open.
		TLSMap:     mapsCertificates(c.TLS),
		Accounts:   make(map[string]auth.Limits),
		Operator:   op,
		Ask:        ask,
		Listeners:  listenerAuth(c),

		ExclusiveGrants: c.ExclusiveGrants,
	}
	delegate(&o, c)
	for _, u := range c.AllUsers() {
		if u.NKey != "" {
			o.NKeys = append(o.NKeys, auth.NKey{Public: u.NKey, Account: u.Account, Permissions: userRules(u), ConnectionTypes: u.AllowedConnectionTypes})
			continue
		}
		o.Users = append(o.Users, auth.User{Name: u.Name, Password: u.Password, Account: u.Account, Permissions: userRules(u), ConnectionTypes: u.AllowedConnectionTypes})
	}
	for _, a := range c.Accounts {
		o.Accounts[a.Name] = limitsOf(a)
	}
	return auth.New(o)
}

// listenerAuth returns how authentication on the WebSocket and leaf ports differs from the client port.
func listenerAuth(c *config.Config) map[auth.Listener]auth.ListenerOptions {
	var webSocket auth.ListenerOptions
	if w := &c.WebSocketAuth; c.WebSocket.Port != 0 {
		webSocket = auth.ListenerOptions{
			TLSMap: mapsCertificates(c.WebSocket.TLS), Timeout: w.Timeout,
			Username: w.User, Password: w.Password, Token: w.Token, NoAuthUser: w.NoAuthUser,
		}
	}
	leaves := auth.ListenerOptions{OpenAccount: c.LeafNodes.Account, TLSMap: c.LeafNodes.Port != 0 && mapsCertificates(c.LeafNodes.TLS)}
	for _, u := range c.LeafNodes.Users {
		if u.NKey != "" {
			leaves.NKeys = append(leaves.NKeys, auth.NKey{Public: u.NKey, Account: u.Account})
		} else {
			leaves.Users = append(leaves.Users, auth.User{Name: u.Name, Password: u.Password, Account: u.Account})
		}
	}
	return map[auth.Listener]auth.ListenerOptions{auth.WebSocketListener: webSocket, auth.LeafListener: leaves}
}

func mapsCertificates(t *config.TLS) bool { return t != nil && t.VerifyAndMap }

// limitsOf are those of an account of the configuration.
func limitsOf(a *config.Account) auth.Limits {
	l := &a.Limits
	return auth.NewLimits(l.MaxConnections, l.MaxSubscriptions, l.MaxPayload, l.MaxLeafNodes)
}

// userRules returns a user's subject permissions and grants.
func userRules(u *config.User) *auth.Rules {
	r := rules(u.Permissions)
	if u.Grants == nil {
		return r
	}
	// An empty allow list must not be converted into "deny all", which would override the grants.
	if p := u.Permissions; p != nil && p.Publish != nil {
		r.Publish.Deny = p.Publish.Deny
	}
	if p := u.Permissions; p != nil && p.Subscribe != nil {
		r.Subscribe.Deny = p.Subscribe.Deny
	}
	return auth.WithGrants(r, u.Grants)
}

func rules(p *config.Permissions) *auth.Rules {
	if p == nil {
		return nil
	}
	r := &auth.Rules{Publish: subjects(p.Publish), Subscribe: subjects(p.Subscribe)}
	if p.Responses != nil {
		// With answers allowed, no allow list means answers only; a deny list would forbid those too.
		r.Publish = auth.Subjects{Allow: p.Publish.Allow, Deny: p.Publish.Deny}
		r.Responses = &auth.Responses{Max: p.Responses.MaxMsgs, TTL: p.Responses.Expires}
	}
	return r
}

// subjects keeps an allow list that is there and empty from meaning that everything is allowed.
func subjects(p *config.SubjectPermission) auth.Subjects {
	if p == nil {
		return auth.Subjects{}
	}
	s := auth.Subjects{Allow: p.Allow, Deny: p.Deny}
	if p.Allow != nil && len(p.Allow) == 0 {
		s.Deny = append(s.Deny[:len(s.Deny):len(s.Deny)], ">")
	}
	return s
}
