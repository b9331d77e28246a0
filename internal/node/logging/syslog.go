//go:build unix

package logging

import (
	"fmt"
	"io"
	"log/slog"
	"log/syslog"
	"net/url"
)

// syslogTag names our messages in the system's log.
const syslogTag = "cleat"

// newSyslog opens the system log. It leaves time and process to that log, and maps levels to its severities.
func newSyslog(remote string) (io.WriteCloser, writeFunc, error) {
	out, err := dialSyslog(remote)
	if err != nil {
		return nil, nil, err
	}
	return out, func(r *slog.Record, text string) error {
		switch {
		case r.Level >= LevelFatal:
			return out.Crit(text)
		case r.Level >= slog.LevelError:
			return out.Err(text)
		case r.Level >= slog.LevelWarn:
			return out.Warning(text)
		case r.Level >= slog.LevelInfo:
			return out.Notice(text)
		}
		return out.Debug(text)
	}, nil
}

// dialSyslog connects to the local system log, or to a remote one: udp://host:port.
func dialSyslog(remote string) (*syslog.Writer, error) {
	if remote == "" {
		return syslog.New(syslog.LOG_DAEMON|syslog.LOG_NOTICE, syslogTag)
	}
	u, err := url.Parse(remote)
	if err != nil {
		return nil, fmt.Errorf("error connecting to syslog: %w", err)
	}
	address := u.Host
	if u.Scheme == "unix" {
		address = u.Path
	}
	return syslog.Dial(u.Scheme, address, syslog.LOG_DAEMON|syslog.LOG_NOTICE, syslogTag)
}
