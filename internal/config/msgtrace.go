package config

import (
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// msgTraceReader parses an account's msg_trace setting, which is a subject or a block.
type msgTraceReader struct {
	l   *reader
	dst *MsgTrace
}

func (r msgTraceReader) read(v value) {
	if _, block := v.raw.(map[string]any); block {
		r.l.block(v, fields{"dest": r.dest, "sampling": r.sampling}, "Unknown field %q parsing account message trace")
	} else {
		r.dest(v)
	}
	switch {
	case r.dst.Dest == "" && r.dst.Sampling > 0:
		r.l.warn(v, "Trace destination sampling ignored since no destination was set")
		r.dst.Sampling = 0
	case r.dst.Dest != "" && r.dst.Sampling == 0:
		r.dst.Sampling = 100
	}
}

func (r msgTraceReader) dest(v value) {
	r.l.str(&r.dst.Dest)(v)
	if to := r.dst.Dest; to != "" && (!subject.Valid(to) || strings.ContainsAny(to, "*>")) {
		r.l.fail(v, "Trace destination %q is not valid", to)
	}
}

func (r msgTraceReader) sampling(v value) {
	text, ok := v.raw.(string)
	if !ok {
		integer(r.l, &r.dst.Sampling, 1, 100)(v)
		return
	}
	n, err := strconv.Atoi(strings.TrimSuffix(text, "%"))
	if err != nil || n < 1 || n > 100 {
		r.l.fail(v, "Trace destination sampling value %q is invalid, needs to be [1..100]", text)
		return
	}
	r.dst.Sampling = n
}
