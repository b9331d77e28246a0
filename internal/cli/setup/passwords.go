package setup

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/crypto/bcrypt"

	"github.com/cleatkv/cleat/internal/cli"
)

// hashPrefix and a user's name form the variable in hashes.conf that holds the hash of passwords/USER.
const hashPrefix = "HASH_"

// hashed returns the users whose hash variables the file refers to. Other variables are the operator's.
func (r *roster) hashed() (users []string) {
	all := outline(r.text)
	for _, f := range all {
		user, ok := strings.CutPrefix(f.text, "$"+hashPrefix)
		own := func(other *field) bool { return other.key == hashPrefix+user }
		if ok && userPattern.MatchString(user) && !slices.Contains(users, user) && !slices.ContainsFunc(all, own) && entryOf(all, user) != nil {
			users = append(users, user)
		}
	}
	return users
}

// PasswordHashes returns the hashes in a hashes.conf by user.
func PasswordHashes(text string) map[string]string {
	hashes := map[string]string{}
	for _, f := range outline(text) {
		if user, ok := strings.CutPrefix(f.key, hashPrefix); ok && userPattern.MatchString(user) {
			hashes[user] = unquote(f.text)
		}
	}
	return hashes
}

// recoverHashes adopts a hashes.conf that was copied from a host after the directory was lost.
func (g *generator) recoverHashes() {
	if text, exists := g.read(hashesFile); exists && g.First {
		maps.Copy(g.state.Hashes, PasswordHashes(string(text)))
		g.state.Digests[hashesFile] = digest(text)
	}
}

// logins provides the passwords and contexts of all generated users, and hashes.conf. unmerged is the text of a
// users.conf.new, in which version 0.5 left the hashes that it could not apply.
func (g *generator) logins(r *roster, rotate []string, unmerged string) error {
	if g.edited(hashesFile) {
		return fmt.Errorf("%s was edited; delete it, and put the password into %s/USER instead", hashesFile, passwordsDir)
	}
	for _, user := range rotate {
		f := r.password(user)
		if f == nil || !userPattern.MatchString(user) {
			return cli.Usagef("cannot rotate the password of %q: %s has no such user with a password", user, usersFile)
		}
		r.text = f.replace(r.text, "$"+hashPrefix+user)
		g.set(path.Join(passwordsDir, user), secret, newPassword())
	}
	users := slices.AppendSeq(append(r.hashed(), builtinUsers...), maps.Keys(g.state.Hashes))
	slices.Sort(users)
	for _, user := range slices.Compact(users) {
		before, leftover := g.state.Hashes[user], g.hasLeftoverPassword(user)
		if leftover {
			g.set(path.Join(passwordsDir, user), secret, newPassword())
			g.report("Replaced %s/%s, because it had the password of a removed user.", passwordsDir, user)
		}
		if err := g.password(user); err != nil {
			return err
		}
		if g.passwords[user] == "" {
			continue
		}
		rotated := leftover || (before != "" && before != g.state.Hashes[user]) || slices.Contains(rotate, user)
		if rotated {
			g.rotated = append(g.rotated, user)
			g.report("Changed the password of user %s. Its login is in %s.", user, Context(user))
			if f := r.password(user); f != nil && unquote(f.text) == before { // Version 0.5 wrote the hash there.
				r.text = f.replace(r.text, "$"+hashPrefix+user)
			}
		}
		if err := r.admits(user, g.passwords[user]); err != nil {
			if rotated || r.entry(user) != nil && strings.Contains(unmerged, g.state.Hashes[user]) {
				return err
			}
			g.warn("%v", err)
		}
		g.context(user)
	}

	// The server rejects a variable that nothing refers to.
	hashes := []byte("# The hashes of the files in passwords/. \"cleat init\" writes this file; do not edit it.\n")
	hashed := r.hashed()
	for _, user := range hashed {
		hashes = fmt.Appendf(hashes, "%s%s: %q\n", hashPrefix, user, g.state.Hashes[user])
	}
	g.derive(hashesFile, secret, hashes)
	if len(hashed) > 0 && !includes(outline(r.text), hashesFile) {
		r.text = "include " + hashesFile + "\n" + strings.TrimPrefix(r.text, "\ufeff")
	}
	return nil
}

func newPassword() []byte { return []byte(rand.Text() + "\n") }

// hashCost is a variable only so that tests, which hash hundreds of passwords, can lower it.
var hashCost = bcrypt.DefaultCost

func matches(hash, password string) bool {
	return bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) == nil
}

// hasLeftoverPassword reports whether a new user's password file is that of a removed user. The file and its context
// stay behind if a colleague has removed the user in another copy. A chosen password has no context yet.
func (g *generator) hasLeftoverPassword(user string) bool {
	if g.First || g.state.Hashes[user] != "" {
		return false
	}
	text, _ := g.read(path.Join(passwordsDir, user))
	context, _ := g.read(Context(user))
	text = bytes.TrimSpace(text)
	return len(text) > 0 && bytes.Contains(context, text)
}

// password reads or creates a user's password, and updates its hash.
func (g *generator) password(user string) error {
	file, hash := path.Join(passwordsDir, user), g.state.Hashes[user]
	text, exists := g.read(file)
	switch {
	case !exists && hash != "": // A new password would lock out the user's programs.
		g.warn("%s is missing, so the files that contain this password were not updated", file)
		return nil
	case !exists:
		text = newPassword()
		g.set(file, secret, text)
	}
	password := strings.TrimSpace(string(text))
	if password == "" || !quotable(password) {
		return fmt.Errorf("%s must contain a password on one line, without single quotes", file)
	}
	if !matches(hash, password) {
		fresh, err := bcrypt.GenerateFromPassword([]byte(password), hashCost)
		if err != nil {
			return fmt.Errorf("hash %s: %w", file, err)
		}
		g.state.Hashes[user] = string(fresh)
	}
	g.passwords[user] = password
	return nil
}

// admits returns an error unless the servers would accept the password in passwords/USER.
func (r *roster) admits(user, password string) error {
	switch f := r.password(user); {
	case f == nil:
		return fmt.Errorf("%s/%s has no effect, because %s has no such user with a password", passwordsDir, user, usersFile)
	case f.text == "$"+hashPrefix+user, unquote(f.text) == password, matches(unquote(f.text), password):
		return nil
	}
	return fmt.Errorf("%s/%s has no effect, because %s gives that user another password; write password: $%s%[2]s there",
		passwordsDir, user, usersFile, hashPrefix)
}

// Context returns the path of a user's context file within the cluster's directory.
func Context(user string) string { return path.Join(contextsDir, user+".json") }

// The patterns match the setting that holds the password.
var (
	contextPassword = regexp.MustCompile(`"password"\s*:\s*"(?:\\.|[^"\\])*"`)
	backupPassword  = regexp.MustCompile(`(?m)^NATS_PASSWORD=.*$`)
)

// backupUser matches the setting with which the continuous backup logs in as the generated user.
var backupUser = regexp.MustCompile(`(?m)^NATS_USER=["']?backup["']?\s*$`)

func (g *generator) context(user string) {
	text, err := json.MarshalIndent(map[string]string{
		"description": fmt.Sprintf("cleat cluster %s, user %s", g.Name, user),
		"url":         g.URLs(), "user": user, "password": g.passwords[user], "ca": filepath.Join(g.root, authorityFile),
	}, "", "  ")
	g.fail(err)
	text = append(text, '\n')
	if slices.Contains(g.rotated, user) {
		if previous, exists := g.read(Context(user)); exists && user == "admin" {
			g.set(PreviousAdminFile, secret, previous)
		}
		g.carryPassword(Context(user), text, contextPassword)
	}
	g.derive(Context(user), secret, text)
}

// checkBackupPassword returns an error if this run must write backup.env, but lacks the password for it.
func (g *generator) checkBackupPassword() error {
	if g.Backup == "" || g.passwords["backup"] != "" {
		return nil
	}
	_, exists := g.read(backupFile)
	changed := g.Backup != g.state.Backup || !maps.Equal(g.BackupEnv, g.state.BackupEnv)
	if changed || !exists && len(g.Added) > 0 {
		return fmt.Errorf("%s/backup is missing, but %s needs it; put it back, or add --rotate-password backup", passwordsDir, backupFile)
	}
	return nil
}

// deriveBackupEnv derives the top-level backup.env or a host's copy.
func (g *generator) deriveBackupEnv(name string, generated []byte) {
	if current, _ := g.read(name); slices.Contains(g.rotated, "backup") && backupUser.Match(current) {
		g.carryPassword(name, generated, backupPassword)
	}
	g.derive(name, secret, generated)
}

// carryPassword copies the password from a file's generated version into its edited version.
func (g *generator) carryPassword(name string, generated []byte, setting *regexp.Regexp) {
	if !g.edited(name) {
		return
	}
	current, _ := g.read(name)
	if !setting.Match(current) {
		g.fail(fmt.Errorf("cannot change the password in %s, because an edit removed it; put it back, or delete the file", name))
	}
	g.set(name, secret, setting.ReplaceAllLiteral(current, setting.Find(generated)))
	g.merged(name, setting.ReplaceAllLiteral(generated, setting.Find(current)), generated)
}
