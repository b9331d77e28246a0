package adopt

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Obstacle returns the reason why the stream cannot be migrated, or nil.
func (s *Status) Obstacle() error {
	switch {
	case s.Phase == Conflict:
		return errors.New("the new server has an unrelated stream of the same name")
	case s.Phase == Returned:
		return fmt.Errorf("it was rolled back; to migrate it again, delete the copy in cleat: %s", s.move.deleteCopyCommand())
	case s.Phase == New || s.Phase == Following:
		return s.Config.check()
	}
	return nil
}

// Notes lists what the user should know before the switch, such as settings that will differ.
func (s *Status) Notes() (notes []string) {
	if s.Old == nil || s.Phase == Finished {
		return nil
	}
	oldVersion := s.move.From.Conn.ConnectedServerVersion()
	if s.Config.isMirror() {
		notes = append(notes, "a mirror is recreated from its origin at the switch, so it loses the messages that the origin has removed")
	}
	if why := s.Config.rollbackObstacle(); why != "" {
		notes = append(notes, "writes after the switch cannot be rolled back, because "+why)
	}
	if note := s.Config.sizeNote(s.copyBytesMax()); note != "" && s.needsCopy() {
		notes = append(notes, note)
	}
	if s.Config.has("placement") {
		notes = append(notes, "placement is not migrated, because it refers to the old cluster or its servers' tags")
	}
	if s.Old.Consumers > 0 && !canPause(oldVersion) {
		notes = append(notes, "nats-server "+oldVersion+" cannot pause consumers: stop their workers before the switch, or some messages are delivered twice")
	}
	return notes
}

// canPause reports whether a version of nats-server can pause consumers.
func canPause(version string) bool { return atLeast(version, 11) }

// supported reports whether a version of nats-server has stream metadata, which migration requires.
func supported(version string) bool { return atLeast(version, 10) }

func atLeast(version string, minor int) bool {
	parts := strings.SplitN(strings.TrimPrefix(version, "v"), ".", 3)
	if len(parts) < 2 {
		return false
	}
	major, err := strconv.Atoi(parts[0])
	n, err2 := strconv.Atoi(parts[1])
	return err == nil && err2 == nil && (major > 2 || major == 2 && n >= minor)
}

// rollbackObstacle returns the reason why a switched stream cannot be rolled back, or nil.
func (s *Status) rollbackObstacle() error {
	why := s.Config.rollbackObstacle()
	switch {
	case why == "" && s.New.LastSeq < s.Old.LastSeq:
		why = "the stream in cleat has lost messages, which happens to memory storage on restart"
	case s.New.LastSeq == s.Old.LastSeq && s.New.Msgs == s.Old.Msgs || why == "":
		return nil
	}
	return fmt.Errorf("the writes to stream %s since the switch cannot be rolled back, because %s; "+
		"to discard them and resume from the switch, delete the stream in cleat and retry: %s", s.Name, why, s.move.deleteCopyCommand())
}
