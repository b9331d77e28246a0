package broker

import (
	"strconv"
	"testing"

	"github.com/cleatkv/cleat/internal/auth"
)

func TestOldestImportRepliesAreEvicted(t *testing.T) {
	b := New()
	service, app := b.Account("SERVICE"), b.Account("APP")
	app.Subscribe("inbox.*", "", func(*Msg) {})
	const extra = 100
	var subjects []string
	for i := range answersMax + extra + 1 {
		subjects = append(subjects, service.answers.expect(service, app, "inbox."+strconv.Itoa(i), false))
		if i == 2*extra {
			service.answers.forget(subjects[i]) // This frees a place.
		}
	}
	for i, subj := range subjects {
		if got, want := service.Publish(nil, subj, "", nil, nil) > 0, i >= extra && i != 2*extra; got != want {
			t.Fatalf("reply %d delivered: %t, want %t", i, got, want)
		}
	}
}

func TestOldestResponsePermissionsAreEvicted(t *testing.T) {
	var r replies
	const extra = 100
	for i := range repliesMax + extra {
		r.note(strconv.Itoa(i), &auth.Responses{Max: 1})
		if i == 2*extra {
			r.note("0", &auth.Responses{Max: 1}) // A repeated subject counts as new.
		}
	}
	for i := range repliesMax + extra {
		if got, want := r.allow(strconv.Itoa(i)), i == 0 || i > extra; got != want {
			t.Fatalf("response %d allowed: %t, want %t", i, got, want)
		}
	}
}

func BenchmarkUnansweredImportRequest(b *testing.B) {
	a := New().Account("A")
	for range answersMax {
		a.answers.expect(a, a, "inbox", false)
	}
	for b.Loop() {
		a.answers.expect(a, a, "inbox", false)
	}
}
