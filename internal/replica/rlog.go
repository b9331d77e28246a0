package replica

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
)

// raftLogger sends Raft's own lines to the server's log, most of them as debug lines.
type raftLogger struct {
	l    *slog.Logger
	name string
}

func (r raftLogger) say(level slog.Level, text string) {
	if ctx := context.Background(); r.l.Enabled(ctx, level) {
		groupLogger(r.l, r.name).Log(ctx, level, "Raft", "event", text)
	}
}

func (r raftLogger) Debug(v ...any)              { r.say(slog.LevelDebug, fmt.Sprint(v...)) }
func (r raftLogger) Debugf(f string, v ...any)   { r.say(slog.LevelDebug, fmt.Sprintf(f, v...)) }
func (r raftLogger) Info(v ...any)               { r.say(slog.LevelDebug, fmt.Sprint(v...)) }
func (r raftLogger) Infof(f string, v ...any)    { r.say(slog.LevelDebug, fmt.Sprintf(f, v...)) }
func (r raftLogger) Warning(v ...any)            { r.say(slog.LevelWarn, fmt.Sprint(v...)) }
func (r raftLogger) Warningf(f string, v ...any) { r.say(slog.LevelWarn, fmt.Sprintf(f, v...)) }
func (r raftLogger) Error(v ...any)              { r.say(slog.LevelError, fmt.Sprint(v...)) }
func (r raftLogger) Errorf(f string, v ...any)   { r.say(slog.LevelError, fmt.Sprintf(f, v...)) }
func (r raftLogger) Fatal(v ...any)              { panic("raft: " + r.name + ": " + fmt.Sprint(v...)) }
func (r raftLogger) Fatalf(f string, v ...any) {
	panic("raft: " + r.name + ": " + fmt.Sprintf(f, v...))
}
func (r raftLogger) Panic(v ...any) { panic("raft: " + r.name + ": " + fmt.Sprint(v...)) }
func (r raftLogger) Panicf(f string, v ...any) {
	panic("raft: " + r.name + ": " + fmt.Sprintf(f, v...))
}

// groupLogger adds fields that identify a group, whose name is "ACCOUNT/STREAM" for a stream.
func groupLogger(l *slog.Logger, name string) *slog.Logger {
	if i := strings.LastIndexByte(name, '/'); i >= 0 {
		return l.With("account", name[:i], "stream", name[i+1:])
	}
	return l.With("group", name)
}

func (c *Config) logger() *slog.Logger { return groupLogger(c.Logger, c.Name) }
