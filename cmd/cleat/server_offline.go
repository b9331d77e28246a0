package main

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/setup"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/node"
	"github.com/cleatkv/cleat/internal/sys/disk"
)

// exitNeedsRestart is nats-server's exit code for a valid configuration that a reload cannot apply.
const exitNeedsRestart = 3

// testReload reports whether a server that runs with the configuration c could reload the file of --test_reload.
func testReload(exe string, f config.Flags, c *config.Config) int {
	f.ConfigFile = f.TestReload
	next, err := config.Load(&f)
	if err == nil {
		err = next.RouteCertificateError()
	}
	if err != nil {
		return fail(exe, err)
	}
	if err := node.CheckReload(c, next); err != nil {
		fail(exe, err)
		return exitNeedsRestart
	}
	code := checked(exe, c, next.Hazards) // The change may be the one that removes a hazard.
	if code == 0 {
		fmt.Fprintf(cli.Stderr, "%s: configuration file %s can be reloaded\n", exe, next.File)
	}
	return code
}

// probeServer implements --probe. install.sh depends on its exit codes.
func probeServer(exe, what string, c *config.Config) int {
	probe := setup.ProbeConfig
	if what == "health" {
		probe = setup.ProbeHealth
	}
	err := probe(c)
	switch code := fail(exe, err); {
	case errors.Is(err, setup.ErrReloadRejected):
		return exitNeedsRestart
	case errors.Is(err, setup.ErrNoMonitor):
		return cli.ExitUsage
	default:
		return code
	}
}

// prepareNewCluster implements --new-cluster. It starts no server, so the flag cannot stay in a service's command line,
// where it would defeat the protection.
func prepareNewCluster(c *config.Config) error {
	if !c.JetStream.Enabled || !c.Cluster.Enabled() {
		return errors.New("--new-cluster needs the configuration of a cluster's server with JetStream; give it with -c")
	}
	prepare := host.PrepareNewCluster
	if state, _, _ := node.InspectDataDir(c); state == cluster.DirUnused {
		prepare = host.MarkNewCluster // The server moves that state aside when it starts.
	}
	dir, err := filepath.Abs(c.JetStream.StoreDir)
	if err == nil {
		err = prepare(disk.OwnedLike(dir), dir)
	}
	if err == nil {
		fmt.Fprintf(cli.Stderr, "cleat: prepared %s for a new cluster, which forms when all servers are prepared and running\n", dir)
	}
	return err
}
