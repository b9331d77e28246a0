package stream

import "github.com/cleatkv/cleat/internal/api"

// EncodeTrial returns the command for a dry run of a publish: it returns the result that the publish would have, but
// stores nothing. The result's sequence is 0 if an interest stream would drop the message.
func EncodeTrial(subject string, header, data []byte) []byte {
	return appendMessage([]byte{byte(KindTrial)}, subject, header, data)
}

func (a *apply) applyTrial(parts publishParts, r *Result) error {
	p := &publish{publishParts: parts}
	if ok, err := a.admit(p, r); err != nil || !ok {
		return err
	}
	r.Value = ""
	if !a.unwanted(p.name) {
		r.Seq = a.tx.State().LastSeq + 1
	}
	return nil
}

// StoredAs returns the subject under which a stream stores a message that was published to subj with the given
// sequence.
func StoredAs(c *api.StreamConfig, subj string, seq uint64) string {
	t, err := newTransformer(c)
	if err != nil {
		return subj
	}
	return t.apply(subj, seq)
}
