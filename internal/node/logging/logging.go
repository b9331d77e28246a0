// Package logging writes the server log to standard error, a rotating file or syslog, as nats-server's text lines or
// as JSON objects. An entry is a fixed message with fields; every format shows the fields and redacts passwords in URLs.
// Control characters are escaped, so an entry is always one line.
package logging

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/sys/escape"
	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

// Levels beside slog's own, named as in nats-server's log.
const (
	levelTrace = slog.LevelDebug - 4
	LevelFatal = slog.LevelError + 4
)

// levelTag is how a level is written in a line, and in which colour on a terminal.
func levelTag(l slog.Level) (tag, color string) {
	switch {
	case l >= LevelFatal:
		return "FTL", "31"
	case l >= slog.LevelError:
		return "ERR", "31"
	case l >= slog.LevelWarn:
		return "WRN", "0;93"
	case l >= slog.LevelInfo:
		return "INF", "32"
	case l >= slog.LevelDebug:
		return "DBG", "36"
	}
	return "TRC", "33"
}

// Logger is the server log. Its level can change while it is in use, when the configuration is reloaded.
type Logger struct {
	*slog.Logger
	level slog.LevelVar
	queue logpipe.Queue
	out   io.WriteCloser // what Reopen and Close act upon; nil for standard error
}

// New opens the log the configuration asks for.
func New(c config.Log) (*Logger, error) {
	l := new(Logger)
	l.SetLevel(c)
	l.queue.OnDropped = func(n int) { l.Warn("Dropped log entries, because the log's output was stalled", "entries", n) }
	var h slog.Handler
	switch {
	case c.Syslog || c.RemoteSyslog != "":
		s, write, err := newSyslog(c.RemoteSyslog)
		if err != nil {
			return nil, err
		}
		queued := func(r *slog.Record, text string) error {
			l.queue.Do(len(text), func() { _ = write(r, text) })
			return nil
		}
		l.out, h = s, &textHandler{write: queued, level: &l.level}
	case c.File != "":
		f, err := openLogFile(c.File, c.FileSizeLimit, c.FileMaxNum)
		if err != nil {
			return nil, err
		}
		l.out, h = f, newHandler(logpipe.Writer{Queue: &l.queue, To: f}, c, &l.level, false)
	default:
		stderr := logpipe.Writer{Queue: &l.queue, To: logpipe.Duplicate(os.Stderr)}
		h = newHandler(stderr, c, &l.level, term.IsTerminal(int(os.Stderr.Fd())))
	}
	l.Logger = slog.New(h)
	return l, nil
}

// SetLevel follows the configuration's debug and trace.
func (l *Logger) SetLevel(c config.Log) {
	switch {
	case c.Trace:
		l.level.Set(levelTrace)
	case c.Debug:
		l.level.Set(slog.LevelDebug)
	default:
		l.level.Set(slog.LevelInfo)
	}
}

// Reopen opens the log file again, after log rotation has moved it.
func (l *Logger) Reopen() error {
	if f, ok := l.out.(*logFile); ok {
		return f.Reopen()
	}
	return nil
}

// Close ends the log.
func (l *Logger) Close() error {
	if l.out == nil {
		l.queue.FlushWhileRead()
		return nil
	}
	l.queue.Flush()
	return l.out.Close()
}

// newHandler writes lines or JSON objects to w.
func newHandler(w io.Writer, c config.Log, level slog.Leveler, color bool) slog.Handler {
	if c.Format == config.LogFormatJSON {
		return slog.NewJSONHandler(jsonEscaper{w}, &slog.HandlerOptions{Level: level, ReplaceAttr: forJSON})
	}
	lines := &lineWriter{w: w, color: color, time: c.Time, utc: c.TimeUTC, pid: "[" + strconv.Itoa(os.Getpid()) + "] "}
	return &textHandler{write: lines.write, level: level}
}

// jsonEscaper escapes the control characters that slog leaves raw in JSON strings. slog writes one entry per call.
type jsonEscaper struct{ w io.Writer }

func (e jsonEscaper) Write(entry []byte) (int, error) {
	if _, err := io.WriteString(e.w, escape.JSON(string(entry))); err != nil {
		return 0, err
	}
	return len(entry), nil
}

// forJSON names the trace and fatal levels, which slog would write as offsets, and redacts passwords.
func forJSON(_ []string, a slog.Attr) slog.Attr {
	switch v := a.Value.Any().(type) {
	case slog.Level:
		switch v {
		case levelTrace:
			a.Value = slog.StringValue("TRACE")
		case LevelFatal:
			a.Value = slog.StringValue("FATAL")
		}
	case time.Time, time.Duration: // Encoded by slog: RFC 3339 and nanoseconds.
	case string, error, fmt.Stringer:
		// Sprint shows identifiers and addresses as the text format does, and tolerates nil receivers.
		a.Value = slog.StringValue(config.Redact(fmt.Sprint(v)))
	}
	return a
}

// lineWriter writes nats-server's log lines, which many a script looks for:
//
//	[pid] 2026/11/21 23:34:25.383562 [INF] text key=value
type lineWriter struct {
	w     io.Writer
	mu    sync.Mutex // guards w
	color bool
	time  bool
	utc   bool
	pid   string
}

func (h *lineWriter) write(r *slog.Record, text string) error {
	line := make([]byte, 0, 200)
	line = append(line, h.pid...)
	if h.time && !r.Time.IsZero() {
		line = h.appendTime(line, r.Time)
	}
	line = append(line, '[')
	tag, color := levelTag(r.Level)
	if h.color {
		line = append(append(append(line, "\x1b["...), color...), 'm')
	}
	line = append(line, tag...)
	if h.color {
		line = append(line, "\x1b[0m"...)
	}
	line = append(line, "] "...)
	line = append(line, text...)
	line = append(line, '\n')

	h.mu.Lock()
	defer h.mu.Unlock()
	_, err := h.w.Write(line)
	return err
}

func (h *lineWriter) appendTime(line []byte, t time.Time) []byte {
	if h.utc {
		t = t.UTC()
	} else {
		t = t.Local()
	}
	return t.AppendFormat(line, "2006/01/02 15:04:05.000000 ")
}

// writeFunc writes one entry. text is its message and fields.
type writeFunc func(r *slog.Record, text string) error

// textHandler formats the entries of the text log and of the system log.
type textHandler struct {
	write  writeFunc
	level  slog.Leveler
	attrs  []byte // of With, already written out
	prefix string // of WithGroup
}

func (h *textHandler) Enabled(_ context.Context, l slog.Level) bool { return l >= h.level.Level() }

// Handle formats a message and its fields. Every text entry passes through here, so no caller has to escape
// client-supplied text to keep it from forging a line or controlling a terminal.
func (h *textHandler) Handle(_ context.Context, r slog.Record) error {
	text := append([]byte(r.Message), h.attrs...)
	for a := range r.Attrs {
		text = appendAttr(text, h.prefix, a)
	}
	entry := string(text)
	if strings.Contains(entry, "://") {
		entry = config.Redact(entry)
	}
	return h.write(&r, escape.Line(entry))
}

func (h *textHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	own := *h
	own.attrs = bytes.Clone(h.attrs)
	for _, a := range attrs {
		own.attrs = appendAttr(own.attrs, h.prefix, a)
	}
	return &own
}

func (h *textHandler) WithGroup(name string) slog.Handler {
	own := *h
	own.prefix += name + "."
	return &own
}

// appendAttr appends " key=value", the value in quotes if it would not read as one word.
func appendAttr(line []byte, prefix string, a slog.Attr) []byte {
	v := a.Value.Resolve()
	if v.Kind() == slog.KindGroup {
		if a.Key != "" {
			prefix += a.Key + "."
		}
		for _, m := range v.Group() {
			line = appendAttr(line, prefix, m)
		}
		return line
	}
	if a.Equal(slog.Attr{}) {
		return line
	}
	line = append(append(append(append(line, ' '), prefix...), a.Key...), '=')
	s := v.String()
	if s == "" || strings.ContainsAny(s, " \"=") || escape.Line(s) != s {
		return strconv.AppendQuote(line, s)
	}
	return append(line, s...)
}
