package dev

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"

	"github.com/cleatkv/cleat/internal/config"
)

// A server's cluster block includes detourFile. While Run runs, that file moves the server's route listener to another
// port, and a proxy takes the configured one. Flags would not reach a server that is restarted by hand.
const (
	detourFile    = "proxy.conf"
	detourComment = "# While \"cleat dev\" runs, this file puts the server behind a proxy. Otherwise it must have no settings.\n"
)

// clusterListen matches a cluster block up to the end of its listen line.
var clusterListen = regexp.MustCompile(`(?m)^cluster\b[^\n}]*\{[^{}]*?^[ \t]*listen\b[^\n{}]*\n`)

func (s *server) writeDetour(settings string) error {
	return os.WriteFile(filepath.Join(s.dir, detourFile), []byte(detourComment+settings), 0o644)
}

// detour moves every server behind the proxy. It fails if the user's edits of a configuration prevent that.
func detour(servers []*server) error {
	for _, s := range servers {
		reserved, err := net.Listen("tcp", address(0))
		if err != nil {
			return err
		}
		defer reserved.Close() // Not before the end, so that each server gets another port.
		s.hidden = reserved.Addr().(*net.TCPAddr).Port
		if err := s.detour(); err != nil {
			return fmt.Errorf("%s: %w", s.config(), err)
		}
	}
	return nil
}

func (s *server) detour() error {
	c, err := s.load()
	if err != nil {
		return err
	}
	if c.Cluster.TLS != nil || c.Cluster.Advertise != "" || c.Cluster.Host != Host {
		return errors.New("the cluster block has tls, advertise, or another host than " + Host)
	}
	if err := s.writeDetour(fmt.Sprintf("listen: %q\nadvertise: %q\n", address(s.hidden), address(s.route))); err != nil {
		return err
	}
	if err := s.includeDetour(); err != nil {
		return err
	}
	c, err = s.load()
	if err == nil && c.Cluster.Port != s.hidden {
		return fmt.Errorf("the cluster block needs a listen line, followed by: include %q", detourFile)
	}
	return err
}

// includeDetour adds the include line to a configuration that lacks it, such as one from version 0.9.
func (s *server) includeDetour() error {
	text, err := os.ReadFile(s.config())
	if err != nil || bytes.Contains(text, []byte(detourFile)) {
		return err
	}
	return os.WriteFile(s.config(), clusterListen.ReplaceAll(text, fmt.Appendf(nil, "$0  include %q\n", detourFile)), 0o644)
}

// endDetour lets the servers connect directly from their next start on.
func endDetour(servers []*server) (err error) {
	for _, s := range servers {
		s.hidden = 0
		err = errors.Join(err, s.writeDetour(""))
	}
	return err
}

func (s *server) load() (*config.Config, error) {
	return config.Load(&config.Flags{ConfigFile: s.config()})
}
