package config

import (
	"errors"
	"fmt"
)

// These have nats-server's texts, which name only the settings of the file.
var (
	errNoServerName  = errors.New("jetstream cluster requires `server_name` to be set")
	errNoClusterName = errors.New("jetstream cluster requires `cluster.name` to be set")
)

// AddRemedy adds the flag that corrects an error of Load, because a server in a container often has no configuration file.
func (f *Flags) AddRemedy(err error) error {
	switch {
	case f.AsNATS && f.ImageVolume == "":
		return err
	case errors.Is(err, errNoServerName):
		return fmt.Errorf("%w\n  give each server a name of its own that never changes: -n NAME", err)
	case errors.Is(err, errNoClusterName):
		return fmt.Errorf("%w\n  give all servers the same cluster name: --cluster_name NAME", err)
	}
	return err
}
