package config

import (
	"fmt"
	"maps"
	"math"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nkeys"
)

// LeafNodes holds the leafnodes block, which connects local accounts to servers outside the cluster.
type LeafNodes struct {
	Host        string
	Port        int // 0: no inbound leaf connections
	Advertise   string
	NoAdvertise bool
	TLS         *TLS
	AuthTimeout time.Duration

	// The credentials that inbound leaf connections must present. If no user or nkey is set, the users of the client
	// port apply.
	Users []*User // with the account of each
	// Account is where leaf connections go if the server requires no authentication; "" is the global account.
	Account string

	Remotes     []*LeafRemote
	Reconnect   time.Duration
	DialTimeout time.Duration
	Isolate     bool // leaves do not receive each other's interest

	PingInterval time.Duration // 0: derived from the top-level setting
	PingMax      int

	// DefaultDomains maps an account without local JetStream to the domain that its clients use. It comes from the
	// top-level setting default_js_domain.
	DefaultDomains map[string]string
}

// Enabled reports whether a listener or a remote is configured.
func (n *LeafNodes) Enabled() bool { return n.Port != 0 || len(n.Remotes) > 0 }

// LeafRemote is a server or cluster to connect to.
type LeafRemote struct {
	URLs             []*url.URL // with a port each
	Account          string     // "": the global one
	Credentials      string     // file
	NKey             string     // seed
	TLS              *TLS
	Hub              bool
	DenyImports      []string
	DenyExports      []string
	NoRandomize      bool
	IgnoreDiscovered bool
	Isolate          bool
	RequestIsolation bool
	FirstInfoTimeout time.Duration
	DialTimeout      time.Duration
	Disabled         bool
}

// String describes the remote without its secrets.
func (r *LeafRemote) String() string {
	var urls []string
	for _, u := range r.URLs {
		urls = append(urls, u.Redacted())
	}
	return fmt.Sprintf("%v account=%q", urls, r.Account)
}

const (
	defaultLeafPort      = "7422"
	defaultLeafReconnect = time.Second
)

// leafReader parses the leafnodes block.
type leafReader struct {
	authReader
	n *LeafNodes
}

func (l leafReader) read(v value) {
	if !l.isBlock(v, "leafnodes") {
		return
	}
	n := l.n
	const tuning = "cleat does not need this tuning setting"
	l.block(v, fields{
		"listen":        l.listen(&n.Host, &n.Port),
		"port":          l.port(&n.Port),
		"host net":      l.str(&n.Host),
		"authorization": l.authorization,
		"remotes":       l.remotes,
		"reconnect reconnect_delay reconnect_interval": l.duration(&n.Reconnect),
		"dial_timeout":                      l.duration(&n.DialTimeout),
		"tls":                               l.tlsInto(&n.TLS),
		"leafnode_advertise advertise":      l.str(&n.Advertise),
		"no_advertise":                      l.boolean(&n.NoAdvertise),
		"isolate_leafnode_interest isolate": l.boolean(&n.Isolate),
		"min_version minimum_version":       l.ignore("leaf nodes of all versions are accepted"),
		"compression":                       l.compression,
		"write_deadline":                    l.ignore("the top-level setting applies"),
		"ping_interval":                     l.duration(&n.PingInterval),
		"ping_max":                          integer(l.reader, &n.PingMax, 0, math.MaxInt32),
		"write_timeout":                     l.ignore(tuning),
	}, unknownField)
}

func (l leafReader) compression(v value) {
	switch v.raw {
	case "off", "disabled", "accept", "not supported":
		return
	}
	l.ignore("leaf node traffic is not compressed")(v)
}

// authorization parses the credentials that leaf nodes must present.
func (l leafReader) authorization(v value) {
	if !l.isBlock(v, v.key) {
		return
	}
	n := l.n
	var one User
	l.block(v, fields{
		"user username":  l.str(&one.Name),
		"pass password":  l.str(&one.Password),
		"nkey":           l.publicKey(&one.NKey),
		"account":        l.str(&one.Account),
		"timeout":        l.authTimeout(&n.AuthTimeout),
		"users":          func(v value) { n.Users = l.users(v) },
		"proxy_required": l.proxyRequired,
	}, unknownField)
	switch {
	case one.Name == "" && one.NKey == "":
		if len(n.Users) == 0 {
			n.Account = one.Account
		}
	case len(n.Users) > 0 && one.Name != "":
		l.fail(v, "can not have a single user/pass and a users array")
	case len(n.Users) > 0:
		l.fail(v, "can not have a single nkey and a users array")
	case one.Name != "":
		one.NKey = "" // nats-server also ignores the nkey if there is a user.
		n.Users = []*User{&one}
	default:
		n.Users = []*User{&one}
	}
}

func (l leafReader) publicKey(dst *string) func(value) {
	return func(v value) {
		l.str(dst)(v)
		if !nkeys.IsValidPublicUserKey(*dst) {
			l.fail(v, "Not a valid public nkey for leafnode authorization")
		}
	}
}

func (l leafReader) users(v value) []*User {
	users := readList(l.reader, v, "users", func(v value) (*User, bool) {
		u := new(User)
		l.block(v, fields{
			"user username":  l.str(&u.Name),
			"pass password":  l.str(&u.Password),
			"account":        l.str(&u.Account),
			"proxy_required": l.proxyRequired,
		}, unknownField)
		if u.Name == "" {
			l.fail(v, "User entry requires a user")
		}
		return u, u.Name != ""
	})
	for i, u := range users {
		if slices.ContainsFunc(users[:i], func(o *User) bool { return o.Name == u.Name }) {
			l.fail(v, "duplicate user %q detected in leafnode authorization", u.Name)
		}
	}
	return users
}

// remotes reads which servers to connect to.
func (l leafReader) remotes(v value) {
	n := l.n
	for _, r := range readList(l.reader, v, "remotes", l.remote) {
		if slices.ContainsFunc(n.Remotes, func(o *LeafRemote) bool { return o.String() == r.String() && o.Credentials == r.Credentials }) {
			l.fail(v, "duplicate remote %s", r)
			continue
		}
		n.Remotes = append(n.Remotes, r)
	}
}

func (l leafReader) remote(v value) (*LeafRemote, bool) {
	r := new(LeafRemote)
	before, webSocket, proxy := len(l.errs), false, false
	l.block(v, fields{
		"url urls":                          func(v value) { r.URLs, webSocket = l.urls(v) },
		"account local":                     l.str(&r.Account),
		"creds credentials":                 l.str(&r.Credentials),
		"nkey seed":                         l.seed(&r.NKey),
		"tls":                               l.tlsInto(&r.TLS),
		"hub":                               l.boolean(&r.Hub),
		"deny_imports deny_import":          func(v value) { r.DenyImports = l.subjects(v, false) },
		"deny_exports deny_export":          func(v value) { r.DenyExports = l.subjects(v, false) },
		"no_randomize dont_randomize":       l.boolean(&r.NoRandomize),
		"ignore_discovered_servers":         l.boolean(&r.IgnoreDiscovered),
		"isolate_leafnode_interest isolate": l.boolean(&r.Isolate),
		"request_isolation":                 l.boolean(&r.RequestIsolation),
		"first_info_timeout":                l.duration(&r.FirstInfoTimeout),
		"dial_timeout":                      l.duration(&r.DialTimeout),
		"disabled":                          l.boolean(&r.Disabled),
		"compression":                       l.compression,
		"ws_compress ws_compression websocket_compress websocket_compression ws_no_masking websocket_no_masking": l.ignore("leaf node connections over WebSocket are not supported"),
		"jetstream_cluster_migrate js_cluster_migrate":                                                           l.ignore("this server keeps its bucket leaderships when the remote is unreachable"),
		"proxy": func(value) { proxy = true },
	}, unknownField)
	ignored := l.hazard
	if r.Disabled { // It would not connect anyway.
		ignored = l.warn
	}
	switch {
	case len(l.errs) > before:
		return nil, false
	case webSocket:
		ignored(v, "a leafnodes remote is ignored in this server: leaf node connections over WebSocket are not supported; use the remote server's leafnodes port")
		return nil, false
	case proxy:
		ignored(v, "a leafnodes remote is ignored in this server: proxies are not supported, and a direct connection would bypass the proxy; "+
			"remove proxy to connect directly")
		return nil, false
	case len(r.URLs) == 0:
		l.fail(v, "a leafnodes remote needs a url")
		return nil, false
	case r.NKey != "" && r.Credentials != "":
		l.fail(v, "Remote leafnode can not have both creds and nkey defined")
		return nil, false
	}
	return r, true
}

// urls reads the addresses of a remote.
func (l leafReader) urls(v value) (urls []*url.URL, webSocket bool) {
	var list []string
	l.strs(&list)(v)
	for _, s := range list {
		u, err := parseURL(s)
		if err != nil || u.Hostname() == "" {
			l.fail(v, "error parsing leafnode url [%q]%s", RedactURL(s), urlHint(s))
			continue
		}
		webSocket = webSocket || u.Scheme == "ws" || u.Scheme == "wss"
		if u.Port() == "" {
			u.Host = net.JoinHostPort(u.Hostname(), defaultLeafPort)
		}
		urls = append(urls, u)
	}
	return urls, webSocket
}

// seed parses an nkey seed. Its errors never include the secret.
func (l leafReader) seed(dst *string) func(value) {
	return func(v value) {
		s, _ := v.raw.(string)
		if kind, _, err := nkeys.DecodeSeed([]byte(s)); err != nil || kind != nkeys.PrefixByteUser {
			l.fail(v, "Remote leafnode nkey is not a valid seed")
		}
		*dst = s
	}
}

func (n *LeafNodes) setDefaults() {
	if !n.Enabled() {
		return
	}
	orDefault(&n.Host, defaultHost)
	orDefault(&n.Reconnect, defaultLeafReconnect)
	orDefault(&n.AuthTimeout, authTimeout(n.TLS))
	for _, r := range n.Remotes {
		orDefault(&r.DialTimeout, n.DialTimeout)
		if r.TLS != nil {
			orDefault(&r.TLS.Timeout, defaultTLSTimeout)
		}
	}
}

// checkLeafNodes validates the leafnodes block and default_js_domain, including the accounts that they name.
func (c *Config) checkLeafNodes() error {
	n := &c.LeafNodes
	if err := checkAdvertise("leafnodes.advertise", n.Advertise); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(n.DefaultDomains)) {
		if domain := n.DefaultDomains[name]; strings.ContainsAny(domain, ".*> ") {
			return fmt.Errorf("default_js_domain contains account %q with invalid domain name %q", name, domain)
		}
		if c.Operator != nil && !nkeys.IsValidPublicAccountKey(name) {
			c.Warnings = append(c.Warnings, fmt.Sprintf("default_js_domain has no effect for %q: in operator mode, name an account by its public key", name))
		}
	}
	if n.Account != "" && c.AuthRequired() {
		c.Warnings = append(c.Warnings, "the account in leafnodes.authorization has no effect without a user: leaf nodes join the account of the user that they log in as")
	}
	if c.Operator != nil {
		if len(n.Users) > 0 {
			return fmt.Errorf("operator mode does not allow specifying users in leafnode config")
		}
		for _, r := range n.Remotes {
			if !nkeys.IsValidPublicAccountKey(r.Account) {
				return fmt.Errorf("operator mode requires account nkeys in remotes: set `account` of leafnodes remote %v to an account public key", r)
			}
		}
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(n.DefaultDomains)) {
		switch a, domain := c.Account(name), n.DefaultDomains[name]; {
		case a == nil:
			return fmt.Errorf("in non operator mode, `default_js_domain` references non existing account %q", name)
		case domain != "" && a.JetStream != nil && c.JetStream.Enabled:
			c.Warnings = append(c.Warnings, fmt.Sprintf("default_js_domain has no effect for account %q, which has JetStream in this server", name))
		}
	}
	for _, u := range append(slices.Clip(n.Users), &User{Account: n.Account}) {
		if u.Account != "" && c.Account(u.Account) == nil {
			return fmt.Errorf("cannot find local account %q specified in leafnode authorization", u.Account)
		}
	}
	for _, r := range n.Remotes {
		if r.Account != "" && c.Account(r.Account) == nil {
			return fmt.Errorf("cannot find local account %q specified in leafnode remote", r.Account)
		}
	}
	return nil
}
