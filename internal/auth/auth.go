package auth

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/nats-io/nkeys"
)

// ErrViolation is the answer to every failed check. What it may be wrapped in is for those who run the server.
var ErrViolation = errors.New("Authorization Violation")

// Connection types, as allowed_connection_types names them.
const (
	Standard  = "STANDARD"
	WebSocket = "WEBSOCKET"
	LeafNode  = "LEAFNODE"
)

// GlobalAccount is where users belong that no account claims.
const GlobalAccount = "$G"

// Options are the users of a server.
type Options struct {
	Token    string // May be a bcrypt hash, as every password.
	Username string // The one user of a plain authorization block.
	Password string
	Users    []User
	NKeys    []NKey

	NoAuthUser string            // The user of connections without credentials.
	Anonymous  bool              // Connections without credentials are admitted without a user. It overrides NoAuthUser.
	Defaults   *Rules            // Permissions of users in no account that have none of their own.
	Accounts   map[string]Limits // Limits of accounts; accounts without any may be missing.
	TLSMap     bool              // The user is found in the client's certificate.
	Operator   *Operator         // Users are those whose JWTs verify, and no others.

	ExclusiveGrants bool // sets Rules.Exclusive for every user with grants

	// Callout has a service decide. Then Accounts names all accounts there are. In operator mode it is nil: accounts
	// say in their JWTs whether they have one.
	Callout         *Callout
	AccountDefaults map[string]*Rules // Permissions of users whom the service gives none.
	Ask             Asker

	// Listeners holds the options of the ports that differ from the client port.
	Listeners map[Listener]ListenerOptions

	Now func() time.Time // nil: time.Now.
}

// User is a user with a password.
type User struct {
	Name            string
	Password        string
	Account         string // Empty: GlobalAccount.
	Permissions     *Rules
	ConnectionTypes []string // Empty: all.
}

// NKey is a user known by a public key.
type NKey struct {
	Public          string
	Account         string
	Permissions     *Rules
	ConnectionTypes []string
}

// Limits bound what an account or a user may do. Zero means no bound, and Nothing that there may be none at all.
type Limits struct {
	Connections   int // Of the whole account.
	Subscriptions int // Of each connection.
	Payload       int
	LeafNodes     int // Connections of other servers to the whole account.
}

// Nothing is the limit of those who may not do a thing even once.
const Nothing = -1

// bound is a limit as configurations and JWTs write it, where -1 is none and 0 allows nothing.
func bound(n int64) int {
	switch {
	case n < 0:
		return 0
	case n == 0:
		return Nothing
	}
	return int(n)
}

// NewLimits reads limits as configurations write them.
func NewLimits(connections, subscriptions, payload, leafNodes int64) Limits {
	return Limits{Connections: bound(connections), Subscriptions: bound(subscriptions), Payload: bound(payload), LeafNodes: bound(leafNodes)}
}

// Request is what a connection presents.
type Request struct {
	User, Pass, Token string
	NKey, Sig, JWT    string
	Nonce             string               // What the signature must be over.
	TLS               *tls.ConnectionState // nil on a plain connection.
	Remote            netip.Addr
	Type              string // Standard, WebSocket or LeafNode.
	Listener          Listener

	// PeerKey identifies a server across reconnects. Its earlier connections do not count against the account's limit,
	// because the new one replaces them.
	PeerKey string

	// Further fields for a callout service.
	Conn                uint64 // The number of the connection.
	Name, Lang, Version string
	Protocol            int
	Deadline            time.Time // When the connection ends if nobody has decided.

	// Closed reports whether the client has disconnected, so that its password need not be hashed. It may be nil.
	Closed func() bool

	undecided error // see secretMatches
}

// bare reports whether there are no credentials at all.
func (r *Request) bare() bool {
	return r.User == "" && r.Pass == "" && r.Token == "" && r.NKey == "" && r.Sig == "" && r.JWT == ""
}

// Identity is who a connection is found to be.
type Identity struct {
	Account     string
	AccountName string // What the account's JWT calls it; empty: it has only the one above.
	User        string // As monitoring shows it.
	Claimed     bool   // User is the client's unverified claim, because a callout service admitted it without naming a user.
	UserName    string // What the user's JWT calls it, likewise.
	Permissions *Permissions
	Former      []*Permissions // What the user had before its permissions were narrowed. Only Sessions sets it.
	Limits      Limits
	Expires     time.Time // Zero: never. Then the connection is closed.

	proof   proof
	callout *Callout // Who is to decide yet.
}

// proof is what the identity is based on, so that Renew can judge it by a changed configuration
// without the secret that the client presented.
type proof struct {
	kind   kind
	name   string // User name, public key or token, by kind; the JWT itself.
	secret string // What the configuration compared the presented secret with.
	addr   netip.Addr
	ctype  string
	port   Listener

	presented string // By callout in operator mode: the JWT that the client came with.
	claimed   string // By callout: the name or key that the client sent.
}

type kind uint8

const (
	byNothing kind = iota
	byToken
	byPassword
	bySingle // The username and password of the authorization block.
	byKey
	byCert
	byDefault // NoAuthUser.
	byJWT
	byCallout // The JWT is the service's, the secret stands for the settings of the callout.
	byAccount // An outbound connection; see localAccount.
)

// Authenticator judges connections by one set of Options. It does not change.
type Authenticator struct {
	opts  Options
	users map[string]*entry
	keys  map[string]*entry
	rest  *Permissions // Compiled Defaults.

	hashes *hashedSecrets // shared with the listeners

	listeners   map[Listener]*Authenticator
	timeout     time.Duration
	openAccount string // see ListenerOptions.OpenAccount

	// certUsers is set on a port without TLSMap if the client port has it. A certificate then selects its user on this
	// port too.
	certUsers bool

	// mappedTypes holds the connection types of the other ports that select these users by certificate.
	mappedTypes []string
}

// entry is a user or nkey with what was prepared for it.
type entry struct {
	name, secret string
	account      string
	perms        *Permissions
	types        []string
}

// allows reports whether the user may use a connection type.
func (e *entry) allows(ctype string) bool {
	return len(e.types) == 0 || slices.Contains(e.types, ctype)
}

// New checks and prepares the options.
func New(opts Options) (*Authenticator, error) {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if err := opts.Callout.validate(); err != nil {
		return nil, err
	}
	a := &Authenticator{opts: opts, users: map[string]*entry{}, keys: map[string]*entry{}, hashes: new(hashedSecrets)}
	var err error
	if a.rest, err = Compile(opts.Callout.guard(opts.Defaults, opts.Username, GlobalAccount)); err != nil {
		return nil, err
	}
	for _, u := range opts.Users {
		if a.users[u.Name] != nil {
			return nil, fmt.Errorf("auth: user %q is defined twice", u.Name)
		}
		e, err := a.entry(u.Name, u.Password, u.Account, u.Permissions, u.ConnectionTypes)
		if err != nil {
			return nil, err
		}
		a.users[u.Name] = e
	}
	for _, k := range opts.NKeys {
		if !nkeys.IsValidPublicUserKey(k.Public) {
			return nil, fmt.Errorf("auth: nkey %q is not the public key of a user", k.Public)
		}
		e, err := a.entry(k.Public, "", k.Account, k.Permissions, k.ConnectionTypes)
		if err != nil {
			return nil, err
		}
		a.keys[k.Public] = e
	}
	if n := opts.NoAuthUser; n != "" && opts.Operator == nil && a.users[n] == nil && a.keys[n] == nil {
		return nil, fmt.Errorf("auth: no_auth_user %q is not a configured user or nkey", n)
	}
	if err := opts.Operator.validate(); err != nil {
		return nil, err
	}
	return a, a.newListeners()
}

func (a *Authenticator) entry(name, secret, account string, rules *Rules, types []string) (*entry, error) {
	if rules == nil && account == "" {
		rules = a.opts.Defaults
	}
	account = cmp.Or(account, GlobalAccount)
	perms, err := a.compile(a.opts.Callout.guard(rules, name, account))
	if err != nil {
		return nil, fmt.Errorf("auth: user %q: %w", name, err)
	}
	return &entry{name: name, secret: secret, account: account, perms: perms, types: types}, nil
}

// Required reports whether connections must authenticate at all.
func (a *Authenticator) Required() bool {
	o := &a.opts
	return o.Token != "" || o.Username != "" || len(a.users) > 0 || len(a.keys) > 0 || o.Operator != nil || o.Callout != nil
}

// Demanded reports whether a client without credentials will be refused, which INFO announces.
func (a *Authenticator) Demanded() bool {
	return a.Required() && a.opts.NoAuthUser == "" && !a.opts.Anonymous
}

// admitsAnonymous reports whether a connection needs no credentials although there are users.
func (a *Authenticator) admitsAnonymous() bool { return a.opts.Anonymous && !a.opts.TLSMap }

// NeedsNonce reports whether clients may have to sign a nonce. A callout service may know keys that the server does not.
func (a *Authenticator) NeedsNonce() bool {
	return len(a.keys) > 0 || a.opts.Operator != nil || a.opts.Callout != nil
}

// Authenticate checks a connection's credentials. It fails with ErrViolation, or with ErrLate if it has waited until
// r.Deadline for a callout service or for its turn to hash a password. After an error, the identity names at most the
// account.
func (a *Authenticator) Authenticate(r *Request) (Identity, error) {
	a = a.For(r.Listener)
	if !a.Required() {
		return a.unauthenticated(proof{port: r.Listener}), nil
	}
	var id Identity
	var err error
	if a.opts.Operator != nil {
		id, err = a.byJWT(r)
	} else if found, ok := a.find(r); ok {
		id = found
	} else if r.undecided != nil {
		return Identity{}, r.undecided
	} else {
		err = ErrViolation
	}
	switch {
	case err == nil && id.callout != nil:
		id, err = a.ask(id.callout, r, id)
	case err != nil && a.opts.Callout != nil && !a.exempt(r):
		id, err = a.ask(a.opts.Callout, r, Identity{})
	}
	if err != nil {
		return Identity{Account: id.Account}, err
	}
	id.proof.ctype, id.proof.addr, id.proof.port = r.Type, r.Remote, r.Listener
	return id, nil
}

func (a *Authenticator) find(r *Request) (id Identity, ok bool) {
	o := &a.opts
	mapped := o.TLSMap && len(a.users) > 0 && a.keys[r.NKey] == nil
	if mapped || a.certUsers && r.bare() {
		// The certificate replaces the user's name, but not its password.
		if e := a.certUser(r.TLS); e != nil && (e.secret == "" || a.secretMatches(r, e.secret, r.Pass)) {
			return a.admit(e, proof{kind: byCert, name: e.name, secret: e.secret}, r.Type)
		}
	}
	if mapped {
		return id, false
	}
	if r.bare() && o.Anonymous {
		return a.unauthenticated(proof{}), a.admitsAnonymous()
	}
	if r.bare() && o.NoAuthUser != "" {
		e := a.users[o.NoAuthUser]
		if e == nil {
			e = a.keys[o.NoAuthUser]
		}
		if e != nil {
			return a.admit(e, proof{kind: byDefault, name: e.name}, r.Type)
		}
	}
	switch {
	case r.NKey != "":
		e := a.keys[r.NKey]
		if e == nil || !verifySignature(r.NKey, r.Sig, r.Nonce) {
			return id, false
		}
		return a.admit(e, proof{kind: byKey, name: e.name}, r.Type)
	case o.Token != "" && r.Token != "":
		if !a.secretMatches(r, o.Token, r.Token) {
			return id, false
		}
		return a.single("[REDACTED]", proof{kind: byToken, secret: o.Token}), true
	case r.User == "":
		return id, false
	}
	if e := a.users[r.User]; e != nil {
		if a.needsCertificate(e) {
			if !a.certUsers || a.certUser(r.TLS) != e {
				return id, false
			}
			return a.admit(e, proof{kind: byCert, name: e.name}, r.Type)
		}
		if !a.secretMatches(r, e.secret, r.Pass) {
			return id, false
		}
		return a.admit(e, proof{kind: byPassword, name: e.name, secret: e.secret}, r.Type)
	}
	if o.Username == "" || !sameText(o.Username, r.User) || !a.secretMatches(r, o.Password, r.Pass) {
		return id, false
	}
	return a.single(r.User, proof{kind: bySingle, name: r.User, secret: o.Password}), true
}

// unauthenticated is the identity of a connection that needs no credentials and has no user.
func (a *Authenticator) unauthenticated(p proof) Identity {
	return a.identity(&entry{account: cmp.Or(a.openAccount, GlobalAccount), perms: a.rest}, p)
}

// single is the identity of those that authenticate without a user of their own.
func (a *Authenticator) single(name string, p proof) Identity {
	return a.identity(&entry{name: name, account: GlobalAccount, perms: a.rest}, p)
}

func (a *Authenticator) admit(e *entry, p proof, ctype string) (Identity, bool) {
	if !e.allows(ctype) {
		return Identity{}, false
	}
	return a.identity(e, p), true
}

func (a *Authenticator) identity(e *entry, p proof) Identity {
	return Identity{Account: e.account, User: e.name, Permissions: e.perms,
		Limits: a.opts.Accounts[e.account], proof: p, callout: a.opts.Callout.of(e.name, e.account)}
}

// Renew judges an identity that an earlier Authenticator gave by this one's options. It stands,
// perhaps with other permissions, if what it is based on is still configured with the same secret.
func (a *Authenticator) Renew(old Identity) (Identity, bool) {
	p := old.proof
	a = a.For(p.port)
	switch p.kind {
	case byCallout:
		return a.renewCallout(old)
	case byAccount:
		id, err := a.localAccount(p.name)
		return id, err == nil
	}
	id, ok := a.renew(p)
	id.proof.ctype, id.proof.addr, id.proof.port = p.ctype, p.addr, p.port
	return id, ok && id.callout == nil // Somebody else is to decide now.
}

func (a *Authenticator) renew(p proof) (id Identity, ok bool) {
	o := &a.opts
	var e *entry
	switch p.kind {
	case byNothing:
		return a.unauthenticated(p), !a.Required() || a.admitsAnonymous()
	case byToken:
		return a.single("[REDACTED]", p), p.secret == o.Token && o.Operator == nil
	case bySingle:
		return a.single(p.name, p), p.name == o.Username && p.secret == o.Password && o.Operator == nil
	case byJWT:
		if o.Operator == nil {
			return id, false
		}
		id, err := a.judgeJWT(p.name, nil, p.addr, p.ctype)
		return id, err == nil
	case byPassword:
		e = a.users[p.name]
		ok = e != nil && e.secret == p.secret && !o.TLSMap && !a.needsCertificate(e)
	case byKey:
		e = a.keys[p.name]
		ok = e != nil
	case byCert:
		e = a.users[p.name]
		ok = e != nil && (o.TLSMap || a.certUsers) && (e.secret == "" || e.secret == p.secret)
	case byDefault:
		if e = a.users[p.name]; e == nil {
			e = a.keys[p.name]
		}
		ok = e != nil && o.NoAuthUser == p.name && (!o.TLSMap || len(a.users) == 0)
	}
	if !ok || o.Operator != nil {
		return id, false
	}
	return a.admit(e, p, p.ctype)
}
