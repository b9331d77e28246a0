package config

import "github.com/cleatkv/cleat/internal/auth/grant"

// grants reads a user's kv list. The result is never nil, because an empty list grants nothing.
func (r authReader) grants(dst *grant.List) func(value) {
	return func(v value) {
		*dst = grant.List{}
		for _, e := range v.elements() {
			if r.isBlock(e, "a grant") {
				*dst = append(*dst, r.grant(e))
			}
		}
	}
}

func (r authReader) grant(v value) (g grant.Grant) {
	before := len(r.errs)
	r.block(v, fields{
		"bucket": func(v value) {
			r.str(&g.Bucket)(v)
			if err := grant.CheckBucket(g.Bucket); err != nil && len(r.errs) == before {
				r.fail(v, "%v", err)
			}
		},
		"keys": r.words(func(filter string) error {
			g.Keys = append(g.Keys, filter)
			return grant.CheckKeys(filter)
		}),
		"allow": r.actions(&g.Allow),
		"deny":  r.actions(&g.Deny),
	}, unknownField)
	if err := g.Check(); err != nil && len(r.errs) == before {
		r.fail(v, "%v", err)
	}
	return g
}

func (r authReader) actions(dst *grant.Action) func(value) {
	return r.words(func(name string) error {
		action, err := grant.ParseAction(name)
		*dst |= action
		return err
	})
}

// words reads a string or a non-empty list of strings, and reports each error of add at its element.
func (r authReader) words(add func(string) error) func(value) {
	return func(v value) {
		if len(v.elements()) == 0 {
			r.fail(v, "field %q must not be an empty list", v.key)
		}
		for _, e := range v.elements() {
			if word, ok := e.raw.(string); !ok {
				r.fail(e, "field %q should be a string or a list of strings, got %s", v.key, e)
			} else if err := add(word); err != nil {
				r.fail(e, "%v", err)
			}
		}
	}
}
