package clusterview

import (
	"fmt"
	"time"
)

// MemoryLoss is a memory stream that has lost its contents within the last hour. It is no Problem, because memory storage
// allows that loss, and a rolling restart must not wait for it to pass.
type MemoryLoss struct {
	Account string    `json:"account"`
	Stream  string    `json:"stream"`
	Time    time.Time `json:"time"`
	Text    string    `json:"text"`
}

// MemoryLosses lists the recent losses.
func (v *View) MemoryLosses() (all []MemoryLoss) {
	for _, g := range v.Groups {
		if g.memoryLost.IsZero() {
			continue
		}
		text := fmt.Sprintf("%s is kept in memory, and lost its contents at %s",
			g.name(), g.memoryLost.UTC().Format(time.RFC3339))
		all = append(all, MemoryLoss{Account: g.Account, Stream: g.Stream, Time: g.memoryLost, Text: text})
	}
	return all
}
