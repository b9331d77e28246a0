package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// TimeForms describes what ParseTime accepts, for help texts and errors.
const TimeForms = `a time such as "2026-01-02 15:04:05" (local), 2026-01-02T15:04:05Z or "10m ago"`

// ErrTimeForm is the error for a text that is not a time at all.
var ErrTimeForm = errors.New("use " + TimeForms)

// When is a time that a user gave: absolute, or relative to a clock that the caller chooses.
type When struct {
	Time time.Time // zero if the time is relative
	Ago  time.Duration

	rounding time.Duration // added to a time without a fraction, to reach the end of its second
}

// At returns the absolute time. A relative time is measured from now.
//
// Tables show times to the second, so such a time means the end of that second. The state at a change's displayed time
// then includes the change, as the state at its revision does.
func (w When) At(now time.Time) time.Time {
	if w.Time.IsZero() {
		return now.Add(-w.Ago)
	}
	return w.Time.Add(w.rounding)
}

// zonedLayouts and localLayouts cover every form in which the commands, the console and the server's log print a time.
// Each also accepts a fraction of a second.
var (
	zonedLayouts = []string{time.RFC3339, "2006-01-02 15:04:05Z07:00", "2006-01-02 15:04:05 Z07:00", "2006-01-02 15:04:05 -0700",
		"2006-01-02 15:04:05 -0700 MST", "2006-01-02 15:04:05 UTC", "20060102T150405Z"}
	localLayouts = []string{time.DateTime, "2006-01-02T15:04:05", "2006/01/02 15:04:05", "2006-01-02 15:04", "2006-01-02T15:04", time.DateOnly}
)

// ParseTime parses every time that cleat prints, and relative times such as "10m ago". A time without a zone is local.
func ParseTime(text string) (When, error) { return parseTime(text, time.Local) }

func parseTime(text string, zone *time.Location) (When, error) {
	text = strings.Trim(text, " \t[]") // kv watch prints brackets.
	if before, ok := strings.CutSuffix(text, "ago"); ok {
		units := strings.NewReplacer(" ", "", "min", "m", "days", "d", "day", "d") // as the console writes them
		if d, err := ParseDuration(units.Replace(before)); err == nil && d >= 0 {
			return When{Ago: d}, nil
		}
	}
	for _, layout := range zonedLayouts {
		if t, err := time.Parse(layout, text); err == nil && !t.IsZero() {
			return When{Time: t}, nil
		}
	}
	for _, layout := range localLayouts {
		wall, err := time.Parse(layout, text)
		if err != nil || wall.IsZero() {
			continue
		}
		var w When
		if strings.HasSuffix(layout, ":05") && !strings.ContainsAny(text, ".,") {
			w.rounding = time.Second - 1
		}
		w.Time, err = inZone(wall, zone)
		return w, err
	}
	return When{}, ErrTimeForm
}

// inZone returns the instant at which the clocks of a zone show wall. It fails if a change of daylight saving time
// skips or repeats that reading.
func inZone(wall time.Time, zone *time.Location) (time.Time, error) {
	var found []time.Time
	for _, near := range []time.Time{wall.Add(-day), wall.Add(day)} {
		_, offset := near.In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, actual := t.Zone(); actual == offset {
			found = append(found, t)
		}
	}
	switch {
	case len(found) == 0:
		return time.Time{}, errors.New("the local clocks skipped this time; add a UTC offset, as in 2026-01-02T15:04:05+01:00")
	case !found[0].Equal(found[len(found)-1]):
		return time.Time{}, fmt.Errorf("the local clocks showed this time twice; use %s or %s", found[0].Format(time.RFC3339), found[1].Format(time.RFC3339))
	}
	return found[0], nil
}
