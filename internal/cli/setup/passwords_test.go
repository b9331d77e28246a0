package setup

import (
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"
)

var releasedHashCost = hashCost

func TestMain(m *testing.M) {
	hashCost = bcrypt.MinCost
	m.Run()
}

func TestPasswordsAreHashedAtFullCost(t *testing.T) {
	hashCost = releasedHashCost
	defer func() { hashCost = bcrypt.MinCost }()
	if text := newFixture(t).read(hashesFile); !strings.Contains(text, "$2a$10$") {
		t.Errorf("the hashes are:\n%s", text)
	}
}
