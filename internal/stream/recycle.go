package stream

// resultsKept is the largest number of results whose memory is reused.
const resultsKept = 512

// results allocates what Apply returns.
type results struct {
	last     []any // each is a *Result
	recycled bool  // nobody else refers to last
}

// take returns n empty results.
func (r *results) take(n int) []any {
	if r.recycled && n <= len(r.last) {
		r.recycled = false
		for _, result := range r.last[:n] {
			*result.(*Result) = Result{}
		}
		return r.last[:n]
	}
	all, values := make([]any, n), make([]Result, n)
	for i := range all {
		all[i] = &values[i]
	}
	if *r = (results{}); n <= resultsKept {
		r.last = all
	}
	return all
}

// Recycle implements replica.Recycler.
func (s *Stream) Recycle() { s.results.recycled = true }
