package main

import (
	"context"
	"errors"
	"os"
	"runtime"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor/console"
	"github.com/cleatkv/cleat/internal/node"
	"github.com/cleatkv/cleat/internal/node/logging"
	"github.com/cleatkv/cleat/internal/sys/aio"
)

// serve runs a server until a signal ends it.
func serve(f *config.Flags, c *config.Config) error {
	if runtime.GOOS == "windows" {
		return errors.New("only the client commands are supported on Windows: run the server on Linux, macOS or WSL")
	}
	log, err := logging.New(c.Log)
	if err != nil {
		return err
	}
	signals := make(chan os.Signal, 8)
	defer notify(signals)()
	relaxTimers()
	if runtime.GOMAXPROCS(0) == 1 {
		if err := aio.Check(); err != nil {
			log.Warn("Asynchronous fsync is unavailable on a single CPU, so requests wait for the disk; set GOMAXPROCS=2", "error", err)
		} else {
			log.Info("Running on a single CPU with asynchronous fsync")
		}
	}
	deriveMemoryLimit(memlimit.FromCgroup, log.Logger)
	defer boundMemory()()
	o := node.Options{
		Flags: f, Config: c, Signals: signals,
		Console: console.Pages(), Check: clusterview.Answer,
		Log: node.Log{Logger: log.Logger, SetLevel: log.SetLevel, Reopen: log.Reopen},
	}
	if c.LoopbackOnly {
		o.Ready = func(p node.Ports) {
			invite(func(line string) { log.Info(line) }, p, c.Monitor.Console != config.ConsoleOff)
		}
	}
	err = node.ExplainVolume(f, c, node.Run(context.Background(), o))
	if err != nil {
		log.Log(context.Background(), logging.LevelFatal, err.Error())
	}
	return errors.Join(err, log.Close())
}
