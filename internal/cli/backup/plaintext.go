package backup

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/cli"
)

// errPlaintext ends a continuous backup too, because no retry would help.
var errPlaintext = errors.New("the server encrypts its data, but this backup would store it in plain text")

// checkPlaintext refuses to start plain backups of a server that encrypts its data. A target that has some already
// continues, so that an upgrade, or a new key on the servers, stops no backup.
func (s *Store) checkPlaintext(c *catalog, v *survey, o Options) error {
	protected := len(s.recipientNames) > 0 || o.TargetEncrypts
	if !v.encrypted || protected || o.Unencrypted {
		return nil
	}
	// A backup whose head is damaged or unreadable may be a plain one.
	if len(c.damaged) > 0 || slices.ContainsFunc(c.heads, func(h *head) bool { return len(h.Recipients) == 0 }) {
		return nil
	}
	return &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("nothing was written to %s: %w", s.Target, errPlaintext),
		Hints: []string{"to encrypt it, create a key with age-keygen -o key.txt, and add --recipient with its public key",
			"if the target is protected in another way, add --unencrypted"}}
}
