package config

import "testing"

func TestPublicUsersDigestDoesNotDependOnPlainPasswords(t *testing.T) {
	digest := func(name, password string) uint32 {
		var c Config
		c.Auth.Users = []*User{{Name: name, Password: password}}
		return c.PublicUsersDigest()
	}
	if digest("a", "$2first") != digest("a", "$2second") {
		t.Error("the digest allows guessing a password")
	}
	if digest("a", "p") == digest("b", "p") || digest("a", "$2a$10$first") == digest("a", "$2a$10$second") {
		t.Error("the digest overlooks a user or a hash")
	}
}
