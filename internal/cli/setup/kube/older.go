package kube

import (
	"context"
	"strings"

	"github.com/cleatkv/cleat/internal/cli"
)

// This file has the fallbacks for the image of version 0.6.

func lacksTargetCheck(err error) bool {
	return exitedWith(err, cli.ExitUsage) && strings.Contains(err.Error(), "unknown flag: --check-target")
}

func lacksVolumeCommand(err error) bool {
	return exitedWith(err, cli.ExitUsage) && strings.Contains(err.Error(), `unknown command "kubernetes"`)
}

// inspectVolume looks for a log in the volume of a running server.
func (a *applier) inspectVolume(ctx context.Context, i int) (string, error) {
	_, err := a.cleat(ctx, a.pod(i), "inspect", "wal", a.DataDir, configFlag)
	switch {
	case err == nil, strings.Contains(err.Error(), "is in use"):
		return VolumeUsed, nil
	case strings.HasSuffix(err.Error(), a.DataDir+": no segments"):
		return VolumeEmpty, nil
	}
	return "", err
}
