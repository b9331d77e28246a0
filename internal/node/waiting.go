package node

import (
	"runtime/debug"

	"github.com/cleatkv/cleat/internal/broker"
)

// waitingMax returns the bound of the output that waits for clients. Its share of the process's memory limit is small, because
// partly filled buffers and garbage can triple it.
func waitingMax() int64 { return min(debug.SetMemoryLimit(-1)/8, broker.WaitingMaxDefault) }
