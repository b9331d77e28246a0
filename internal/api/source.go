package api

import (
	"crypto/sha256"
	"errors"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// Key tells the sources of a stream apart, and is what is remembered under how far each has been copied:
// the origin's name, the filters, and what subjects become. It stands in Nats-Stream-Source too, so
// the parts are separated by blanks and have none. What reaches the origin besides its name, an API prefix
// or a consumer, follows the name as a hash, as nats-server writes it.
func (s *StreamSource) Key() string {
	name := s.Name
	if s.External != nil {
		name += ":" + ShortHash(s.External.APIPrefix)
	}
	if s.Consumer != nil {
		name += ":C=" + ShortHash(s.Consumer.Name)
	}
	filters, destinations := []string{s.FilterSubject}, []string{""}
	if len(s.SubjectTransforms) > 0 {
		filters, destinations = nil, nil
		for _, t := range s.SubjectTransforms {
			filters = append(filters, t.Source)
			destinations = append(destinations, t.Destination)
		}
	}
	return name + " " + keyPart(filters) + " " + keyPart(destinations)
}

// Copier is the user who has set up a mirror or source.
type Copier struct {
	Account string `json:"account"`
	User    string `json:"user"`
}

func keyPart(subjects []string) string {
	out := make([]string, len(subjects))
	for i, s := range subjects {
		if s == "" {
			s = subjectAll
		}
		out[i] = strings.ReplaceAll(s, " ", "")
	}
	return strings.Join(out, "\f")
}

// ShortHash abbreviates a text to eight digits and letters, as nats-server does where it makes names of it.
func ShortHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	b := sum[:8]
	for i, c := range b {
		b[i] = HashDigits[int(c)%len(HashDigits)]
	}
	return string(b)
}

// HashDigits are what a ShortHash consists of.
const HashDigits = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

// Here reports whether the origin is a stream of the same account that is read as it is. Others are reached through
// requests, and send what they have.
func (s *StreamSource) Here() bool { return s.External == nil && s.Consumer == nil }

// API is the prefix of requests to the server that has the origin.
func (s *StreamSource) API() string {
	if s.External == nil || s.External.APIPrefix == "" {
		return apiPrefix
	}
	return s.External.APIPrefix
}

const apiPrefix = "$JS.API"

// Filters are the subjects that the source copies, at least one.
func (s *StreamSource) Filters() []string {
	if len(s.SubjectTransforms) == 0 {
		return []string{orAll(s.FilterSubject)}
	}
	filters := make([]string, len(s.SubjectTransforms))
	for i, t := range s.SubjectTransforms {
		filters[i] = orAll(t.Source)
	}
	return filters
}

func orAll(s string) string {
	if s == "" {
		return subjectAll
	}
	return s
}

// Origins are the streams that the configuration copies from: its mirror or its sources.
func (c *StreamConfig) Origins() []*StreamSource {
	if c.Mirror != nil {
		return []*StreamSource{c.Mirror}
	}
	return c.Sources
}

// Local is a copy of the configuration in which origins that are reached by no API prefix, or by that of the
// server's own domain, are like those named without one.
func (c StreamConfig) Local(domain string) StreamConfig {
	own := ExternalStream{}
	if domain != "" {
		own.APIPrefix = "$JS." + domain + ".API"
	}
	local := func(s *StreamSource) *StreamSource {
		if s == nil || s.External == nil || *s.External != own && *s.External != (ExternalStream{}) {
			return s
		}
		l := *s
		l.External = nil
		return &l
	}
	c.Mirror = local(c.Mirror)
	c.Sources = slices.Clone(c.Sources)
	for i, s := range c.Sources {
		c.Sources[i] = local(s)
	}
	return c
}

// checkSources judges the sources, each by itself and against the others.
func (c *StreamConfig) checkSources(bool) *Error {
	if len(c.Sources) > 0 && c.AllowMsgSchedules {
		return ErrSourceWithSchedules
	}
	keys, consumers := make(map[string]bool), make(map[string]bool)
	for _, s := range c.Sources {
		if s == nil || CheckStreamName(s.Name) != nil {
			return ErrSourceNameInvalid
		}
		if s.FilterSubject != "" && len(s.SubjectTransforms) > 0 {
			return ErrSourceFilterAndTransforms
		}
		if err := s.checkSubjects(ErrSourceTransformSource, ErrSourceTransform, ErrSourceFiltersOverlap); err != nil {
			return err
		}
		if keys[s.Key()] {
			return ErrSourceDuplicate
		}
		keys[s.Key()] = true
		if s.Consumer == nil {
			continue
		}
		if !s.consumerValid() {
			return ErrSourceConsumerInvalid
		}
		name, _, _ := strings.Cut(s.Key(), " ")
		if consumers[name] {
			return ErrSourceConsumerDuplicate
		}
		consumers[name] = true
	}
	return nil
}

// consumerValid judges the consumer that a source or mirror names. Where it begins, and what it takes, the consumer's own
// configuration says.
func (s *StreamSource) consumerValid() bool {
	return CheckStreamName(s.Consumer.Name) == nil && subject.ValidLiteral(s.Consumer.DeliverSubject) &&
		s.OptStartSeq == 0 && s.OptStartTime == nil && s.FilterSubject == ""
}

// checkExternal judges the prefixes by which origins are reached.
func (c *StreamConfig) checkExternal(bool) *Error {
	var own *subject.List
	// checkDelivery refuses to store what an origin sends a second time, as a message to the stream's own subjects.
	checkDelivery := func(prefix, pattern string) *Error {
		if own == nil {
			own = subject.NewList(c.Subjects)
		}
		if i := own.FirstOverlap(pattern); i >= 0 {
			return ErrExternalDeliveryOverlap.With(prefix, c.Subjects[i])
		}
		return nil
	}
	for _, o := range c.Origins() {
		if o.Consumer != nil {
			if err := checkDelivery(o.Consumer.DeliverSubject, o.Consumer.DeliverSubject); err != nil {
				return err
			}
		}
		if o.External == nil {
			continue
		}
		if prefix := o.External.DeliverPrefix; prefix != "" {
			if !subject.ValidLiteral(prefix) {
				return ErrExternalDeliveryWildcards.With(prefix)
			}
			if err := checkDelivery(prefix, prefix+".>"); err != nil {
				return err
			}
		}
		switch prefix := o.External.APIPrefix; {
		case prefix == "":
		case !subject.ValidLiteral(prefix):
			return invalid("stream external api prefix %q must be a valid subject without wildcards", prefix)
		case prefix == apiPrefix:
			return ErrExternalAPIOverlap.With(prefix, apiPrefix)
		}
	}
	return nil
}

// checkSubjects judges the subjects of one source or mirror; the refusals are those of its kind.
func (s *StreamSource) checkSubjects(source, destination, overlap *Error) *Error {
	if s.FilterSubject != "" && !subject.Valid(s.FilterSubject) {
		return source.With("invalid subject " + s.FilterSubject)
	}
	var seen subject.Disjoint
	for _, t := range s.SubjectTransforms {
		if t.Source != "" && !subject.Valid(t.Source) {
			return source.With("invalid subject " + t.Source)
		}
		if t.Destination != "" {
			switch err := subject.CheckTransform(t.Source, t.Destination); {
			case errors.Is(err, subject.ErrInvalid):
				return source.With(err)
			case err != nil:
				return destination.With(err)
			}
		}
		if seen.Add(orAll(t.Source)) >= 0 {
			return overlap
		}
	}
	return nil
}
