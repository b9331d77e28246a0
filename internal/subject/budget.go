package subject

// Budget bounds the work of comparing many subject patterns, which is quadratic at worst. It counts steps, each about
// as costly as a map lookup. Whether the budget runs out does not depend on the search order, so a deterministic state
// machine may base decisions on it. A nil Budget is unlimited.
type Budget struct{ left int }

// bytesPerStep is how many bytes of a pattern can be compared or hashed for one step of a Budget.
const bytesPerStep = 16

// NewBudget returns a budget of that many steps.
func NewBudget(steps int) *Budget { return &Budget{left: steps} }

// Spend subtracts steps from the budget and reports whether enough were left.
func (b *Budget) Spend(steps int) bool {
	if b != nil {
		b.left -= steps
	}
	return !b.Exhausted()
}

// Exhausted reports whether a search was cut short, so that its result means nothing.
func (b *Budget) Exhausted() bool { return b != nil && b.left < 0 }

// AnyOverlap reports whether some subject matches a pattern of each list.
func (b *Budget) AnyOverlap(xs, ys []string) bool {
	for _, x := range xs {
		for _, y := range ys {
			if !b.Spend(1 + min(len(x), len(y))/bytesPerStep) {
				return false
			}
			if Overlap(x, y) {
				return true
			}
		}
	}
	return false
}

// Disjoint finds overlaps within a list of patterns without comparing every pair. The zero value is an empty list.
type Disjoint struct{ list List }

// Add appends a valid pattern. It returns the position of the first earlier pattern that overlaps it, or -1.
func (d *Disjoint) Add(pattern string) (first int) {
	first = d.list.FirstOverlap(pattern)
	d.list.Add(pattern)
	return first
}
