package cli

import (
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
)

// Target holds the connection flags of the current command, so that commands suggested in messages can repeat them.
// Without the flags, a suggested command would run against whichever server is the default in the user's shell. Values
// from the environment or the selected context are omitted, because the suggested command inherits them.
type Target struct {
	Flags   []string // connection flags and their values, which both cleat and the nats tool accept; never a secret
	Secrets []string // the environment variables that must supply the secrets left out of Flags
}

// Target describes the connection that the flags, the environment and the context select.
func (o *Options) Target() Target {
	resolved, context, err := o.resolve()
	if err != nil {
		resolved.URL, o.applied = o.URL, o.Settings
	}
	return o.target(resolved, context)
}

func (o *Options) target(resolved Settings, context string) Target {
	if o.Context != "" && !o.NoContext {
		context = o.Context // It may be a path.
	}
	given := o.applied
	if given.User != "" && given.Password == "" { // A user without a password is a token.
		given.User, given.Token = "", given.User
		if o.ambient("user") {
			given.Token = ""
		}
	}
	if o.ambient("context") {
		context = ""
	}
	if o.ambient("server") && (given.URL != "" || context == "") {
		resolved.URL = ""
	}
	var t Target
	add := func(flag, value string) {
		if value != "" && (value != o.fromEnvironment(envOf[flag]) || o.namesContext() && o.flags.Changed(flag)) {
			t.Flags = append(t.Flags, "--"+flag, value)
		}
	}
	secret := func(variable, value string) {
		if value != "" && value != o.fromEnvironment(variable) && !slices.Contains(t.Secrets, variable) {
			t.Secrets = append(t.Secrets, variable)
		}
	}
	servers, userinfo := splitUserinfo(resolved.URL)
	if given.URL == "" && userinfo != "" {
		servers = "" // The context holds the credentials in its URL, so --server would discard them.
	} else if user, password, ok := strings.Cut(userinfo, ":"); ok {
		given.User, given.Password = unescapeUser(user), password
	} else if userinfo != "" {
		given.Token = userinfo
	}
	add("server", servers) // Also with a context, because in the nats tool $NATS_URL overrides the context's URL.
	add("context", context)
	if o.NoContext {
		t.Flags = append(t.Flags, "--no-context")
	}
	add("user", given.User)
	secret("NATS_PASSWORD", given.Password)
	secret("NATS_TOKEN", given.Token)
	secret("NATS_JWT", given.UserJWT)
	secret("NATS_SEED", given.UserSeed)
	for _, file := range [][2]string{{"creds", given.Creds}, {"nkey", given.NKey}, {"tlscert", given.Cert}, {"tlskey", given.Key}, {"tlsca", given.CA}} {
		if IsInlineSecret(file[1]) {
			secret(envOf[file[0]], file[1])
		} else {
			add(file[0], file[1])
		}
	}
	if given.TLSFirst {
		t.Flags = append(t.Flags, "--tlsfirst")
	}
	if strings.Contains(given.SocksProxy, "@") {
		secret("NATS_SOCKS_PROXY", given.SocksProxy)
	} else {
		add("socks-proxy", given.SocksProxy)
	}
	add("js-domain", given.JSDomain)
	add("js-api-prefix", given.JSAPIPrefix)
	add("inbox-prefix", given.InboxPrefix)
	return t
}

// fromEnvironment returns the value of a variable, or "" if these options ignore the environment.
func (o *Options) fromEnvironment(variable string) string {
	if o.flags == nil {
		return ""
	}
	return os.Getenv(variable)
}

// ambient reports whether a suggested command would get the same value for a flag if it omitted the flag.
func (o *Options) ambient(flag string) bool {
	if o.flags == nil {
		return false
	}
	f := o.flags.Lookup(flag)
	return !f.Changed || !o.namesContext() && f.Value.String() == os.Getenv(envOf[flag])
}

// WithoutLogin returns the target without credentials, for suggested commands that another user has to run. It keeps
// only the flags that are needed to reach the server.
func (t Target) WithoutLogin() Target {
	var out Target
	for i := 0; i < len(t.Flags); i++ {
		switch t.Flags[i] {
		case "--no-context", "--tlsfirst":
			out.Flags = append(out.Flags, t.Flags[i])
		case "--server", "--tlsca", "--socks-proxy", "--js-domain":
			out.Flags = append(out.Flags, t.Flags[i:i+2]...)
			i++
		default:
			i++
		}
	}
	return out
}

// IsInlineSecret reports whether the value of a flag such as --creds is the secret itself, rather than a file name or
// another reference to the secret.
func IsInlineSecret(ref string) bool {
	scheme, _ := splitScheme(ref)
	return scheme == "data" || strings.Contains(ref, "\n") || nkeySeed.MatchString(ref)
}

var (
	nkeySeed = regexp.MustCompile(`^S[A-Z2-7]{57}$`)
	urlStart = regexp.MustCompile(`(^|,\s*)[a-zA-Z][a-zA-Z0-9+.-]*://`)
)

// splitUserinfo removes the credentials from a list of URLs and returns the first that it found.
func splitUserinfo(urls string) (stripped, userinfo string) {
	stripped = replaceUserinfo(urls, func(found string) string {
		userinfo = firstOf(userinfo, found)
		return ""
	})
	return stripped, userinfo
}

// StripURLs removes the credentials from a list of URLs. Unlike url.Redacted, which hides only passwords, it also
// removes a token in the user name position.
func StripURLs(urls string) string {
	stripped, _ := splitUserinfo(urls)
	return stripped
}

// MaskURLs replaces the secrets in a list of URLs with the placeholders PASSWORD and TOKEN.
func MaskURLs(urls string) string {
	return replaceUserinfo(urls, func(found string) string {
		if user, _, ok := strings.Cut(found, ":"); ok {
			return user + ":PASSWORD@"
		}
		return "TOKEN@"
	})
}

// replaceUserinfo replaces the credentials of each URL in a list, including the "@". The credentials are taken to end
// at the URL's last "@", because passwords are often not percent-encoded and may contain that character.
func replaceUserinfo(urls string, with func(userinfo string) string) string {
	var b strings.Builder
	copyAuthority := func(s string) {
		if at := strings.LastIndexByte(s, '@'); at >= 0 {
			s = with(s[:at]) + s[at+1:]
		}
		b.WriteString(s)
	}
	from := 0
	for _, scheme := range urlStart.FindAllStringIndex(urls, -1) {
		copyAuthority(urls[from:scheme[0]])
		b.WriteString(urls[scheme[0]:scheme[1]])
		from = scheme[1]
	}
	copyAuthority(urls[from:])
	return b.String()
}

func unescapeUser(user string) string {
	if unescaped, err := url.PathUnescape(user); err == nil {
		return unescaped
	}
	return user
}

// Command returns a shell command line: the quoted words, followed by the connection flags.
func (t Target) Command(words ...string) string { return Words(slices.Concat(words, t.Flags)...) }

// suggestion matches a command that a message suggests: it follows a colon, a quote or "run", or starts a line, and
// extends to the next punctuation mark outside single quotes.
var suggestion = regexp.MustCompile("(?m)(^ *|: |[`\"(]|\\b[Rr]un )((?:cleat (?:kv|cluster|adopt)|nats) [a-z](?:'[^'\n]*'|\\\\'|,[^ \n]|[^,;()`\"'\n])*)")

// offlineCommand matches suggested commands that need no connection flags, because they do not connect to a server or
// already name one.
var offlineCommand = regexp.MustCompile(`^(cleat cluster (recover|resolve|new-history)|nats (tool|server run))| --(help|server|context|no-context)\b`)

// Suggest appends the connection flags to every cleat or nats command that text suggests. It is applied to all errors
// and hints (by Report) and to all format strings (by Printer).
func (t Target) Suggest(text string) string { return t.suggest(text, Words(t.Flags...)) }

func (t Target) suggest(text, flags string) string {
	if len(t.Flags) == 0 {
		return text
	}
	return suggestion.ReplaceAllStringFunc(text, func(match string) string {
		m := suggestion.FindStringSubmatch(match)
		if strings.HasSuffix(m[1], ": ") && strings.Contains(text, "usage: "+m[2]) || offlineCommand.MatchString(m[2]) {
			return match
		}
		command := strings.TrimRight(m[2], " ")
		if !strings.HasSuffix(command, "..") {
			command = strings.TrimSuffix(command, ".") // The end of the sentence.
		}
		return m[1] + command + " " + flags + m[2][len(command):]
	})
}

// SecretsNote tells the user how to supply the secrets that suggested commands leave out, or is "" if there are none.
func (t Target) SecretsNote() string {
	if len(t.Secrets) == 0 {
		return ""
	}
	return "secrets are not shown: set $" + strings.Join(t.Secrets, " and $") + " before you run a suggested command"
}

var shellSafe = regexp.MustCompile(`^[\w@%+:,./-][\w@%+=:,./-]*$`)

// Words joins arguments into a shell command line and quotes those that need it.
func Words(words ...string) string {
	quoted := make([]string, len(words))
	for i, w := range words {
		quoted[i] = w
		if !shellSafe.MatchString(w) {
			quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}
