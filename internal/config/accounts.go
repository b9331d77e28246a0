package config

import (
	"math"
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/subject"
)

// accountBlock is an account with what is needed to judge it when all accounts are known.
type accountBlock struct {
	account *Account
	at      value
	usersAt value
}

func newAccount(name string) *Account {
	return &Account{
		Name:   name,
		Limits: AccountLimits{MaxConnections: -1, MaxSubscriptions: -1, MaxPayload: -1, MaxLeafNodes: -1},
	}
}

// accountReader reads the block of one account.
type accountReader struct{ authReader }

// accounts reads a block of accounts, or just a list of their names.
func (l *loader) accounts(v value) {
	switch v.raw.(type) {
	case []any:
		for _, e := range v.elements() {
			var name string
			l.str(&name)(e)
			if slices.ContainsFunc(l.accountBlocks, func(b accountBlock) bool { return b.account.Name == name }) {
				l.fail(e, "Duplicate Account Entry: %s", name)
				continue
			}
			l.addAccount(name, e, func(*accountBlock) {})
		}
	case map[string]any:
		for _, m := range v.members() {
			if m.variable {
				continue
			}
			l.addAccount(m.key, m, accountReader{authReader{l.reader}}.read)
		}
	default:
		l.fail(v, "expected accounts to be a map, got %s", v)
	}
}

func (l *loader) addAccount(name string, v value, read func(*accountBlock)) {
	if name == GlobalAccount {
		l.fail(v, "%q is a Reserved Account", name)
		return
	}
	b := accountBlock{account: newAccount(name), at: v, usersAt: v}
	read(&b)
	l.accountBlocks = append(l.accountBlocks, b)
}

func (r accountReader) read(b *accountBlock) {
	if _, ok := b.at.raw.(map[string]any); !ok {
		r.fail(b.at, "Expected map entries for accounts")
		return
	}
	a := b.account
	var defaults *Permissions
	r.block(b.at, fields{
		"nkey":                 r.str(&a.NKey),
		"users":                func(v value) { b.usersAt = v; a.Users = r.users(v) },
		"default_permissions":  r.permissions(&defaults),
		"jetstream":            func(v value) { a.JetStream = r.jetstream(v) },
		"limits":               r.limits(&a.Limits),
		"exports":              func(v value) { a.Exports = readList(r.reader, v, "Exports", r.export) },
		"imports":              func(v value) { a.Imports = readList(r.reader, v, "Imports", r.imports) },
		"mappings maps":        mappingReader{r.reader}.into(&a.Mappings),
		"msg_trace trace_dest": msgTraceReader{r.reader, &a.MsgTrace}.read,
	}, unknownField)
	if a.NKey != "" && !nkeys.IsValidPublicAccountKey(a.NKey) {
		r.fail(b.at, "Not a valid public nkey for an account: %q", a.NKey)
	}
	setDefaultPermissions(a.Users, defaults)
	a.DefaultPermissions = defaults
	for _, u := range a.Users {
		u.Account = a.Name
	}
}

func (r accountReader) limits(lim *AccountLimits) func(value) {
	return func(v value) {
		if !r.isBlock(v, "limits") {
			return
		}
		r.block(v, fields{
			"max_connections max_conn":   integer(r.reader, &lim.MaxConnections, -1, math.MaxInt32),
			"max_subscriptions max_subs": integer(r.reader, &lim.MaxSubscriptions, -1, math.MaxInt32),
			"max_payload max_pay":        integer(r.reader, &lim.MaxPayload, -1, math.MaxInt32),
			"max_leafnodes max_leafs":    integer(r.reader, &lim.MaxLeafNodes, -1, math.MaxInt32),
		}, unknownField)
	}
}

// readList reads a list of blocks by one reader; what is false is left out.
func readList[T any](r *reader, v value, name string, read func(value) (T, bool)) []T {
	if _, ok := v.raw.([]any); !ok {
		r.fail(v, "%s should be an array, got %s", name, v)
		return nil
	}
	var out []T
	for _, e := range v.elements() {
		if _, ok := e.raw.(map[string]any); !ok {
			r.fail(e, "%s should be maps with a stream or a service, got %s", name, e)
			continue
		}
		if t, ok := read(e); ok {
			out = append(out, t)
		}
	}
	return out
}

func (r accountReader) export(v value) (e Export, ok bool) {
	var stream, service, response string
	before := len(r.errs)
	r.block(v, fields{
		"stream":                 r.str(&stream),
		"service":                r.str(&service),
		"response response_type": r.responseType(&response),
		"threshold response_threshold response_max_time response_time": r.ignore("responses have no time limit"),
		"accounts":               r.strs(&e.Accounts),
		"account_token_position": integer(r.reader, &e.TokenPosition, 0, math.MaxInt32),
		"allow_trace":            r.boolean(&e.AllowTrace),
		"latency":                r.ignore("latency tracking is not supported"),
	}, unknownField)
	e.Service, e.Subject = service != "", stream+service
	e.ResponseType = response
	switch {
	case len(r.errs) > before:
	case stream != "" && service != "":
		r.fail(v, "Detected stream %q but already saw a service", stream)
	case stream == "" && service == "":
		r.fail(v, "export needs a stream or a service")
	case stream != "" && e.AllowTrace:
		r.fail(v, "Detected allow_trace directive on non-service")
	case stream != "" && response != "":
		r.fail(v, "Detected response directive on non-service")
	case !subject.Valid(e.Subject):
		r.fail(v, "subject %q is not a valid subject", e.Subject)
	case e.TokenPosition > 0 && !isWildcardAt(e.Subject, e.TokenPosition):
		r.fail(v, "account_token_position %d of export %q must point to a * token, which stands for the account name", e.TokenPosition, e.Subject)
	default:
		if e.Service && response == "" {
			e.ResponseType = "Singleton"
		}
		return e, true
	}
	return e, false
}

// isWildcardAt says whether the token at that position, counted from 1, is a *.
func isWildcardAt(subject string, position int) bool {
	tokens := strings.Split(subject, ".")
	return position <= len(tokens) && tokens[position-1] == "*"
}

func (r accountReader) responseType(dst *string) func(value) {
	return func(v value) {
		var s string
		r.str(&s)(v)
		switch strings.ToLower(s) {
		case "single", "singleton":
			*dst = "Singleton"
		case "stream":
			*dst = "Stream"
		case "chunk", "chunked":
			*dst = "Chunked"
		default:
			r.fail(v, "Unknown response type: %q", s)
		}
	}
}

func (r accountReader) imports(v value) (im Import, ok bool) {
	kinds := 0
	before := len(r.errs)
	source := func(service bool) func(value) {
		return func(v value) {
			kinds++
			im.Service = service
			if !r.isBlock(v, v.key) {
				return
			}
			r.block(v, fields{
				"account": r.str(&im.Account),
				"subject": r.str(&im.Subject),
			}, unknownField)
			if im.Account == "" || im.Subject == "" {
				r.fail(v, "Expect an account name and a subject")
			}
		}
	}
	r.block(v, fields{
		"stream":      source(false),
		"service":     source(true),
		"to":          r.str(&im.To),
		"prefix":      r.str(&im.Prefix),
		"share":       r.ignore("client information is not shared with the exporting account"),
		"allow_trace": r.boolean(&im.AllowTrace),
	}, unknownField)
	switch {
	case len(r.errs) > before:
	case kinds > 1:
		r.fail(v, "Detected service but already saw a stream")
	case kinds == 0:
		r.fail(v, "import needs a stream or a service")
	case im.Service && im.AllowTrace:
		r.fail(v, "Detected allow_trace directive on a non-stream")
	case im.Prefix != "" && im.To != "":
		r.fail(v, "Stream import can not have a 'prefix' and a 'to' property")
	case !subject.Valid(im.Subject):
		r.fail(v, "subject %q is not a valid subject", im.Subject)
	default:
		return im, true
	}
	return im, false
}

// finishAccounts completes the accounts once all are known: the two that always exist, and that
// every import meets an export.
func (l *loader) finishAccounts() {
	c := l.cfg
	if c.SystemAccount == "" && !l.auth.noSystem && c.Operator == nil {
		c.SystemAccount = DefaultSystemAccount
	}
	for _, b := range l.accountBlocks {
		c.Accounts = append(c.Accounts, b.account)
		if len(b.account.Users) == 0 {
			continue
		}
		if l.auth.user != "" {
			l.fail(b.usersAt, "Can not have a single user/pass and accounts")
		}
		if l.auth.token != "" {
			l.fail(b.usersAt, "Can not have a token and accounts")
		}
	}
	l.checkSharing()
	if c.SystemAccount != "" && c.Operator == nil && c.Account(c.SystemAccount) == nil {
		c.Accounts = append(c.Accounts, newAccount(c.SystemAccount))
	}
	c.addGlobalAccount()
	c.Account(GlobalAccount).Mappings = l.globalMappings
	slices.SortFunc(c.Accounts, func(a, b *Account) int { return strings.Compare(a.Name, b.Name) })
	if s := c.Account(c.SystemAccount); s != nil && s.JetStream != nil {
		l.errs = append(l.errs, problem{text: "jetstream can not be enabled on the system account"})
	}
}

// addGlobalAccount adds $G. It has JetStream when it is the only account for users; once there are
// others, those which say so have it.
func (c *Config) addGlobalAccount() {
	g := newAccount(GlobalAccount)
	others := slices.ContainsFunc(c.Accounts, func(a *Account) bool { return a.Name != c.SystemAccount })
	if !others && c.Operator == nil {
		g.JetStream = &AccountJetStream{
			MaxMemory: -1, MaxFile: -1, MaxStreams: -1, MaxConsumers: -1, MaxAckPending: -1,
			MemoryMaxStreamBytes: -1, MaxStreamBytes: -1,
		}
	}
	c.Accounts = append(c.Accounts, g)
}

// checkSharing holds imports against exports.
func (l *loader) checkSharing() {
	c := l.cfg
	for _, b := range l.accountBlocks {
		for _, e := range b.account.Exports {
			for _, name := range e.Accounts {
				if c.Account(name) == nil {
					l.fail(b.at, "%q account not defined for %s export", name, kind(e.Service))
				}
			}
		}
		for _, im := range b.account.Imports {
			from := c.Account(im.Account)
			switch {
			case from == nil:
				l.fail(b.at, "%q account not defined for %s import", im.Account, kind(im.Service))
			case !from.exports(im, b.account.Name):
				l.fail(b.at, "Error adding %s import %q: %s import not authorized", kind(im.Service), im.Subject, kind(im.Service))
			}
		}
	}
}

func kind(service bool) string {
	if service {
		return "service"
	}
	return "stream"
}

// exports says whether a offers im to the named account.
func (a *Account) exports(im Import, to string) bool {
	return slices.ContainsFunc(a.Exports, func(e Export) bool {
		return e.Service == im.Service && subject.Subset(im.Subject, e.Subject) && e.admits(im.Subject, to)
	})
}

// admits says whether the named account may import the subject, which the export covers.
func (e *Export) admits(subject, to string) bool {
	if e.TokenPosition > 0 {
		return strings.Split(subject, ".")[e.TokenPosition-1] == to
	}
	return len(e.Accounts) == 0 || slices.Contains(e.Accounts, to)
}

// Account returns the account of that name, nil if there is none.
func (c *Config) Account(name string) *Account {
	for _, a := range c.Accounts {
		if a.Name == name {
			return a
		}
	}
	return nil
}
