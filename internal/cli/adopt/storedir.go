package adopt

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cli"
)

// store is the store_dir of a stopped nats-server.
type store struct {
	server   string // the server_name, for a clustered server
	dir      string
	root     string   // the directory that has one subdirectory per account
	accounts []string // the accounts that have streams
	system   string   // the account that holds the cluster's Raft logs; "" for a standalone server
}

func (s *store) streams(account string) string { return filepath.Join(s.root, account, "streams") }

func (s *store) has(account, stream string) bool {
	_, err := os.Stat(filepath.Join(s.streams(account), stream))
	return err == nil
}

// copy copies one account's streams and the server's cluster state.
func (s *store) copy(ctx context.Context, to, account string) error {
	err := os.MkdirAll(to, 0o700)
	for _, name := range []string{account, s.system} {
		if from := filepath.Join(s.root, name); err == nil && name != "" && (name == s.system || slices.Contains(s.accounts, name)) {
			err = copyTree(ctx, filepath.Join(to, "jetstream", name), from)
		}
	}
	return err
}

// openStore parses DIR or NAME=DIR and finds the accounts, in DIR/jetstream or in DIR itself.
func openStore(arg string) (*store, error) {
	s := &store{dir: arg}
	if _, err := os.Stat(arg); err != nil {
		if name, dir, ok := strings.Cut(arg, "="); ok {
			s.server, s.dir = name, dir
		}
	}
	for _, root := range []string{filepath.Join(s.dir, "jetstream"), s.dir} {
		entries, err := os.ReadDir(root)
		if err != nil && (root == s.dir || !errors.Is(err, fs.ErrNotExist)) {
			return nil, err
		}
		s.root = root
		for _, e := range entries {
			if _, err := os.Stat(filepath.Join(root, e.Name(), "_js_")); err == nil {
				s.system = e.Name()
			}
			if streams, err := os.ReadDir(s.streams(e.Name())); err == nil && len(streams) > 0 {
				s.accounts = append(s.accounts, e.Name())
			}
		}
		if s.system != "" || len(s.accounts) > 0 {
			break
		}
	}
	return s, nil
}

// openStores opens the directories of a server or cluster and selects the account. account may be "" if there is only
// one.
func openStores(dirs []string, account string) (all []*store, name string, err error) {
	var names []string
	for _, dir := range dirs {
		s, err := openStore(dir)
		if err != nil {
			return nil, "", err
		}
		all, names = append(all, s), append(names, s.accounts...)
		switch {
		case s.system != "" && s.server == "":
			return nil, "", &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s belongs to one server of a cluster, so it may lack acknowledged writes", dir),
				Hints: []string{"give the directory of every server, each with its server_name: --from-dir n1=DIR --from-dir n2=DIR ..."}}
		case s.system == "" && len(dirs) > 1:
			return nil, "", &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s belongs to a standalone server", s.dir),
				Hints: []string{"migrate standalone servers one at a time"}}
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	from := strings.Join(dirs, ", ")
	switch {
	case account != "" && !slices.Contains(names, account):
		return nil, "", &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s has no streams in account %s", from, account)}
	case account != "":
	case len(names) == 0:
		return nil, "", &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s has no nats-server streams: check that it is the store_dir", from)}
	case len(names) > 1:
		return nil, "", &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s has streams of several accounts: %s", from, strings.Join(names, ", ")),
			Hints: []string{"migrate one account at a time, connecting to cleat as a user of the destination account: --from-account " + cli.Words(names[0])}}
	default:
		account = names[0]
	}
	for _, s := range all {
		if keys, _ := filepath.Glob(filepath.Join(escapeGlob(s.streams(account)), "*", "meta.key")); len(keys) > 0 {
			return nil, "", &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s is encrypted", s.dir),
				Hints: []string{"start nats-server with its own configuration and migrate from the running server: --from nats://HOST:PORT"}}
		}
	}
	return all, account, nil
}

func escapeGlob(path string) string {
	return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`).Replace(path)
}

// copyTree copies the files of a directory.
func copyTree(ctx context.Context, to, from string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		rest, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		switch target := filepath.Join(to, rest); {
		case e.IsDir():
			return os.MkdirAll(target, 0o700)
		case e.Type().IsRegular():
			return copyFile(target, path)
		}
		return nil
	})
}

func copyFile(to, from string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}
