package setup

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// The entries of a cluster's directory, besides one subdirectory for each host.
const (
	stateFile         = ".cleat-init"
	journalFile       = ".cleat-init-journal" // lines of "DIGEST NAME": what unfinished runs were about to write
	authorityFile     = "ca.pem"
	authorityKeyFile  = "ca-key.pem"
	usersFile         = "users.conf"
	hashesFile        = "hashes.conf"
	idsFile           = ".cleat-init-ids"      // one line for each run
	PreviousAdminFile = ".admin-previous.json" // the context that apply.sh needs until a rotation is installed
	ignoreFile        = ".gitignore"
	applyFile         = "apply.sh"
	backupFile        = "backup.env"
	passwordsDir      = "passwords"
	contextsDir       = "contexts"
	prometheusDir     = "prometheus"
)

// Files in a host's directory.
const (
	serverFile      = "cleat.conf"
	scriptFile      = "install.sh"
	pinsFile        = "pins.conf"
	certificateFile = "server.pem"
	keyFile         = "server-key.pem"
)

var ownNames = []string{authorityFile, authorityKeyFile, usersFile, hashesFile, applyFile, backupFile, passwordsDir, contextsDir, prometheusDir}

const secret, public, executable fs.FileMode = 0o600, 0o644, 0o755

// state is what one run leaves for the next.
type state struct {
	Cluster
	Hashes  map[string]string `json:"password_hashes"`        // kept because hashing again would change the salt
	Digests map[string]string `json:"digests"`                // of each derived file as it was generated
	Entries map[string]string `json:"user_entries,omitempty"` // of each added user, as it was written to users.conf
	Pinned  bool              `json:"pinned,omitempty"`       // a host has been removed
	Revoked []string          `json:"revoked_keys,omitempty"` // the pins of removed hosts
	Run     string            `json:"run,omitempty"`          // the id of the last run; "" before version 0.7
	Week    bool              `json:"retains_week,omitempty"` // new buckets retain a week; a day if it began before version 0.8

	// Plain adds --unencrypted to the backup's options. A target from before version 0.14 has backups already, so it needs
	// no flag, which the hosts' older binaries would refuse.
	Plain bool `json:"plain_backup,omitempty"`
}

// directory collects changes to a cluster's directory until commit. File names are relative, with slashes.
type directory struct {
	root      string
	state     state
	journal   []byte
	pending   []change
	conflicts []string // edited files whose generated version has changed too
	err       error    // the first failure; it prevents the commit
}

type change struct {
	name   string
	mode   fs.FileMode
	data   []byte // nil deletes the file
	source string // the derived file whose digest this change sets, or ""
}

func openDirectory(dir string) (*directory, error) {
	root, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(root); dir == "" || err == nil && !info.IsDir() {
		return nil, fmt.Errorf("%q is not a directory", dir)
	}
	d := &directory{root: root, state: state{Hashes: map[string]string{}, Digests: map[string]string{}, Entries: map[string]string{}}}
	if text, ok := d.read(stateFile); ok {
		if err := json.Unmarshal(text, &d.state); err != nil {
			return nil, fmt.Errorf("%s is corrupt; restore it from a copy of the directory: %w", filepath.Join(dir, stateFile), err)
		}
	}
	d.replayJournal()
	return d, d.err
}

// replayJournal records the files that interrupted runs wrote. Otherwise they would look like an operator's edits, and
// an edited certificate is never renewed.
func (d *directory) replayJournal() {
	d.journal, _ = d.read(journalFile)
	for line := range strings.Lines(string(d.journal)) {
		sum, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		if current, exists := d.read(name); exists && digest(current) == sum {
			d.state.Digests[name] = sum
		}
	}
}

func (d *directory) fail(err error) { d.err = cmp.Or(d.err, err) }

// read returns a file's contents as they will be after the commit.
func (d *directory) read(name string) (data []byte, exists bool) {
	for _, c := range slices.Backward(d.pending) {
		if c.name == name {
			return c.data, c.data != nil
		}
	}
	return d.readStored(name)
}

// readStored returns a file's contents without the pending changes.
func (d *directory) readStored(name string) (data []byte, exists bool) {
	data, err := os.ReadFile(filepath.Join(d.root, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false
	}
	d.fail(err)
	return data, true
}

// mode returns the permissions of an existing file.
func (d *directory) mode(name string) fs.FileMode {
	info, err := os.Stat(filepath.Join(d.root, name))
	if err != nil {
		return secret
	}
	return info.Mode().Perm()
}

// set gives a file these contents, even if it was edited.
func (d *directory) set(name string, mode fs.FileMode, data []byte) {
	if current, _ := d.read(name); !bytes.Equal(current, data) {
		d.pending = append(d.pending, change{name: name, mode: mode, data: data})
	}
}

func (d *directory) delete(name string) {
	d.pending = append(d.pending, change{name: name})
	delete(d.state.Digests, name)
}

// merged records that an edited file has received the difference between two generated versions, so that derive does
// not ask the operator to merge it.
func (d *directory) merged(name string, before, after []byte) {
	if d.state.Digests[name] == digest(before) {
		d.state.Digests[name] = digest(after)
	}
}

// edited reports whether a file exists and differs from its generated version.
func (d *directory) edited(name string) bool {
	current, exists := d.read(name)
	return exists && digest(current) != d.state.Digests[name]
}

// derive sets a file's generated version. If the operator has edited the file, a changed version goes to NAME.new.
func (d *directory) derive(name string, mode fs.FileMode, data []byte) {
	switch current, _ := d.read(name); {
	case bytes.Equal(current, data):
		d.state.Digests[name] = digest(data)
	case !d.edited(name):
		d.pending = append(d.pending, change{name, mode, data, name})
	case digest(data) != d.state.Digests[name]:
		d.pending = append(d.pending, change{name + ".new", mode, data, name})
		d.conflicts = append(d.conflicts, name)
	}
}

// copy derives a file in a subdirectory from the top-level file of the same name, if that exists.
func (d *directory) copy(name, to string, mode fs.FileMode) {
	if data, ok := d.read(name); ok {
		d.derive(path.Join(to, name), mode, data)
	}
}

func digest(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

// commit writes the changes in order, so that a key is durable before the files that depend on it. It saves the state
// last, so the next run completes an interrupted one.
func (d *directory) commit() error {
	if d.err != nil {
		return d.err
	}
	for _, c := range d.pending {
		if c.source == c.name {
			d.journal = fmt.Appendf(d.journal, "%s %s\n", digest(c.data), c.name)
		}
	}
	if err := d.write(change{name: journalFile, mode: secret, data: d.journal}); err != nil {
		return err
	}
	for _, c := range d.pending {
		if c.data == nil {
			if err := os.Remove(filepath.Join(d.root, c.name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		} else if err := d.write(c); err != nil {
			return err
		}
		if c.source != "" {
			d.state.Digests[c.source] = digest(c.data)
		}
	}
	text, err := json.MarshalIndent(d.state, "", "  ")
	if err != nil {
		return err
	}
	if err := d.write(change{name: stateFile, mode: secret, data: append(text, '\n')}); err != nil {
		return err
	}
	return os.Remove(filepath.Join(d.root, journalFile))
}

func (d *directory) write(c change) error {
	target := filepath.Join(d.root, c.name)
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		return err
	}
	// The name is fixed, so that the next run removes what a killed one leaves, which may be a private key.
	temporary := filepath.Join(filepath.Dir(target), "."+filepath.Base(target)+".tmp")
	_ = os.Remove(temporary) // If it remains, the next call fails.
	f, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, secret)
	if err != nil {
		return err
	}
	_, err = f.Write(c.data)
	if err = errors.Join(err, f.Chmod(c.mode), f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return os.Rename(f.Name(), target)
}
