package setup

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/cli"
)

// builtinUsers are the users of a new cluster.
var builtinUsers = []string{"app", "admin", "backup"}

// userPattern admits names that are also valid as a file name and in the name of a variable.
var userPattern = regexp.MustCompile(`^[A-Za-z][\w-]{0,63}$`)

// roster is the text of users.conf. The operator owns that file, so a run changes only the entries that it was asked to.
type roster struct{ text string }

// entry returns a user's block, or nil.
func (r *roster) entry(user string) *field { return entryOf(outline(r.text), user) }

func entryOf(fields []*field, user string) *field {
	return find(fields, func(f *field) bool {
		name := f.child("user", "username")
		return name != nil && unquote(name.text) == user
	})
}

// password returns a user's password field, or nil.
func (r *roster) password(user string) *field {
	if entry := r.entry(user); entry != nil {
		return entry.child("password", "pass")
	}
	return nil
}

// users applies the changes of users and passwords.
func (g *generator) users(o Options) error {
	if (o.AddUser == "") != (len(o.Grants) == 0) {
		return cli.Usagef("--add-user and --grant go together, as in --add-user shop --grant read+write:orders")
	}
	unmerged, _ := g.read(usersFile + ".new")
	generated := g.render(usersFile, Host{})
	if g.First && len(o.Rotate) > 0 { // The file was recovered from a host, so there is nothing to merge.
		g.state.Digests[usersFile] = digest(generated)
	}
	g.derive(usersFile, secret, generated)
	text, _ := g.read(usersFile)
	r := &roster{string(text)}
	g.recoverHashes()
	for _, user := range o.RemoveUsers {
		if user == o.AddUser {
			return cli.Usagef("cannot both add and remove user %q", user)
		}
		if err := g.removeUser(r, user); err != nil {
			return err
		}
	}
	if o.AddUser != "" {
		if err := g.addUser(r, o.AddUser, o.Grants); err != nil {
			return err
		}
	}
	if err := g.logins(r, o.Rotate, string(unmerged)); err != nil {
		return err
	}
	g.set(usersFile, secret, []byte(r.text))
	g.warnOfAccountsWithoutBackup(r)
	return nil
}

// addUser adds a user to the account APP, or replaces the grants of a user that it added earlier.
func (g *generator) addUser(r *roster, user string, grants []string) error {
	if !userPattern.MatchString(user) {
		return cli.Usagef("invalid user name %q: start with a letter, and use up to 64 letters, digits, - and _", user)
	}
	if slices.Contains(builtinUsers, user) {
		return cli.Usagef("%s is a built-in user; choose another name", user)
	}
	for other := range g.state.Hashes { // order: at most one matches
		if other != user && strings.EqualFold(other, user) { // They would share their files on macOS.
			return cli.Usagef("user %s differs from %s only in case; choose another name", user, other)
		}
	}
	blocks := make([]string, len(grants))
	for i, text := range grants {
		var err error
		if blocks[i], err = formatGrant(text); err != nil {
			return cli.Usagef("invalid --grant %q: %v", text, err)
		}
	}
	line := fmt.Sprintf("{ user: %q, password: $%s%[1]s, kv: [ %[3]s ] }", user, hashPrefix, strings.Join(blocks, ", "))
	if entry := r.entry(user); entry != nil {
		if current := r.text[entry.start:entry.end]; current != line && current != g.state.Entries[user] {
			return fmt.Errorf("the entry of user %s in %s was written or edited by hand; change its grants there", user, usersFile)
		}
		r.text = entry.replace(r.text, line)
		g.report("Replaced the grants of user %s.", user)
	} else {
		list := find(outline(r.text), func(f *field) bool { return f.list && f.at("accounts", "APP", "users") })
		if list == nil {
			return fmt.Errorf("%s has no list of users in the account APP; add this entry yourself, and run cleat init again: %s", usersFile, line)
		}
		r.text = list.extend(r.text, "    ", line)
		if g.state.Hashes[user] != "" { // An earlier user of this name was revoked by an edit.
			g.forget(user)
		}
		g.report("Added user %s. Its login is in %s.", user, Context(user))
	}
	g.state.Entries[user] = line
	return nil
}

// formatGrant translates ACTIONS:BUCKET[:KEYS] to the configuration's syntax.
func formatGrant(text string) (string, error) {
	parts := strings.SplitN(text, ":", 3)
	if len(parts) < 2 {
		return "", fmt.Errorf("use ACTIONS:BUCKET or ACTIONS:BUCKET:KEYS, as in %q", "read+write:shop:cart.>")
	}
	g := grant.Grant{Bucket: parts[1]}
	for name := range strings.SplitSeq(parts[0], "+") {
		action, err := grant.ParseAction(name)
		if err != nil {
			return "", err
		}
		g.Allow |= action
	}
	keys := ""
	if len(parts) == 3 {
		for filter := range strings.SplitSeq(parts[2], "+") {
			g.Keys = append(g.Keys, filter)
			if g.Allow&grant.Write != 0 && !strings.HasSuffix(filter, ">") {
				g.Keys = append(g.Keys, filter+"._cleat.*") // Clients before 0.6 keep a lock's state in these keys.
			}
		}
		keys = `, keys: ["` + strings.Join(g.Keys, `", "`) + `"]`
	}
	return fmt.Sprintf("{ bucket: %q%s, allow: [%s] }", g.Bucket, keys, strings.Join(g.Allow.Names(), ", ")), g.Check()
}

func (g *generator) removeUser(r *roster, user string) error {
	switch {
	case slices.Contains(builtinUsers, user):
		return cli.Usagef("%s is a built-in user; to lock out those who know its password, use --rotate-password %[1]s", user)
	case r.entry(user) == nil && g.state.Hashes[user] == "":
		return cli.Usagef("cannot remove %q: %s has no such user", user, usersFile)
	}
	for entry := r.entry(user); entry != nil; entry = r.entry(user) {
		if !entry.parent.list {
			return fmt.Errorf("user %q is defined outside a list of users; remove it from %s yourself, and run cleat init again", user, usersFile)
		}
		r.text = entry.remove(r.text)
	}
	if g.state.Hashes[user] != "" {
		g.forget(user)
	}
	g.report("Removed user %s.", user)
	return nil
}

// forget deletes a user's password and everything that was derived from it.
func (g *generator) forget(user string) {
	g.delete(path.Join(passwordsDir, user))
	g.delete(Context(user))
	delete(g.state.Hashes, user)
	delete(g.state.Entries, user)
}

// checkUsersReachHosts returns an error if an edit would keep a change of users or passwords from a host.
func (g *generator) checkUsersReachHosts() error {
	for _, h := range g.Hosts {
		shared, _ := g.read(usersFile)
		if own, _ := g.read(h.file(usersFile)); string(own) != string(shared) {
			return fmt.Errorf("%s was edited, so that host would miss the change; move the edit to the top-level %s, and delete this copy", h.file(usersFile), usersFile)
		}
		if text, _ := g.read(h.file(serverFile)); !includes(outline(string(text)), usersFile) {
			return fmt.Errorf("%s does not include %s, so that host would miss the change", h.file(serverFile), usersFile)
		}
	}
	return nil
}

// warnOfAccountsWithoutBackup names the accounts that can have buckets, but do not have the user "backup".
func (g *generator) warnOfAccountsWithoutBackup(r *roster) {
	if g.Backup == "" {
		return
	}
	backup := r.entry("backup")
	for _, account := range outline(r.text) {
		js := account.child("jetstream")
		switch {
		case js == nil, !account.parent.at("accounts"):
		case slices.Contains([]string{"disabled", "disable", "false", "off", "no"}, strings.ToLower(unquote(js.text))):
		case backup == nil || backup.start < account.start || backup.end > account.end:
			g.warn(`account %q is not backed up by the hosts; run "cleat backup create TARGET --follow" as one of its users`, account.key)
		}
	}
}
