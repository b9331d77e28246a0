package kvclient

import (
	"bytes"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
)

// An import of a section of a nested file replaces only its part of the enclosing shape.

// rebaseSection adapts the change of the enclosing shape to a newer entry, in which only other sections may differ.
func (p *Import) rebaseSection(c *Change, now jetstream.KeyValueEntry) (err error) {
	if !bytes.Equal(p.section(c.Key, now.Value()), p.section(c.Key, c.Before.Value())) {
		return errModified
	}
	c.Before = now
	if c.After == nil { // It is a check.
		return nil
	}
	c.After, err = p.graft(*c)
	if err == nil && p.marking {
		c.After = keyfile.MarkIncomplete(c.Key, c.After, p.scope)
	}
	return err
}

// graft returns the enclosing shape of c.Before, with the import's section of c.After.
func (p *Import) graft(c Change) ([]byte, error) {
	return keyfile.WithSection(c.Key, c.Before.Value(), strings.TrimSuffix(p.scope, ".>"), p.section(c.Key, c.After))
}

// section returns the import's part of a value of the enclosing shape.
func (p *Import) section(key string, value []byte) []byte {
	return keyfile.SectionOf(key, value, strings.TrimSuffix(p.scope, ".>"))
}

// deniesEnclosing reports whether err denies the change of the enclosing shape.
func (p *Import) deniesEnclosing(err error) bool {
	i := slices.IndexFunc(p.Changes, p.encloses)
	return i >= 0 && p.writer.bucket.DeniedWrite(err, p.Changes[i].Key)
}
