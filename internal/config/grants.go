package config

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/auth/grant"
)

// grants reads a user's kv list. The result is never nil, because an empty list grants nothing.
func (r authReader) grants(dst *grant.List) func(value) {
	var earlier []value // The parser does not merge names that differ in case.
	return func(v value) {
		if r.repeatsUnknown {
			r.warnings = append(r.warnings, problem{v.at, "cannot check these grants for repeated fields; do not name a variable like a field of a grant"})
		}
		v.overridden = slices.Concat(earlier, v.overridden)
		earlier = append(slices.Clip(v.overridden), v)
		r.warnRepeated(v)
		*dst = grant.List{}
		for _, e := range flatten(v) {
			if !r.isBlock(e, "a grant") {
				continue
			}
			*dst = append(*dst, r.grant(e))
			for _, field := range e.members() {
				r.warnRepeated(field)
			}
			*dst = appendDenials(*dst, e)
		}
		for _, e := range flatten(v.overridden...) {
			*dst = appendDenials(*dst, e)
		}
	}
}

// flatten returns the elements of nested lists.
func flatten(values ...value) (all []value) {
	for _, v := range values {
		if _, ok := v.raw.([]any); ok {
			all = append(all, flatten(v.elements()...)...)
		} else {
			all = append(all, v)
		}
	}
	return all
}

// appendDenials adds the denials of a grant that l lacks: each denied action on each key of each bucket that the grant
// names, even in an overridden field. It skips invalid words, because an overridden field must not cause an error.
func appendDenials(l grant.List, v value) grant.List {
	words := make(map[string][]string)
	for _, field := range v.members() {
		for _, e := range flatten(append(field.overridden, field)...) {
			word, _ := e.raw.(string)
			name := strings.ToLower(field.key)
			words[name] = append(words[name], word)
		}
	}
	g := grant.Grant{Keys: slices.DeleteFunc(words["keys"], func(filter string) bool { return grant.CheckKeys(filter) != nil })}
	for _, name := range words["deny"] {
		action, _ := grant.ParseAction(name)
		g.Deny |= action
	}
	known := func(o grant.Grant) bool {
		return o.Bucket == g.Bucket && o.Deny == g.Deny && slices.Equal(o.Keys, g.Keys)
	}
	for _, g.Bucket = range words["bucket"] {
		if g.Check() == nil && (len(g.Keys) > 0 || words["keys"] == nil) && !slices.ContainsFunc(l, known) {
			l = append(l, g)
		}
	}
	return l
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

// words reads a string or a non-empty list of strings, which may nest, and reports each error of add at its element.
func (r authReader) words(add func(string) error) func(value) {
	return func(v value) {
		elements := flatten(v)
		if len(elements) == 0 {
			r.fail(v, "field %q must not be an empty list", v.key)
		}
		for _, e := range elements {
			if word, ok := e.raw.(string); !ok {
				r.fail(e, "field %q should be a string or a list of strings, got %s", v.key, e)
			} else if err := add(word); err != nil {
				r.fail(e, "%v", err)
			}
		}
	}
}
