package config

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
)

// UsersDigest is equal for configurations that have the same users, in any order, with the same accounts, passwords
// and permissions. It can change between versions.
func (c *Config) UsersDigest() string { return fmt.Sprintf("%08x", c.usersDigest(true)) }

// PublicUsersDigest is like UsersDigest, but may be shown without a login. It covers only hashed passwords, whose salts
// prevent testing a guess against the digest.
func (c *Config) PublicUsersDigest() uint32 { return c.usersDigest(false) }

var hashedPassword = regexp.MustCompile(`^\$2[abxy]\$\d{2}\$`)

func (c *Config) usersDigest(plainPasswords bool) uint32 {
	users := append([]*User{{Name: c.Auth.User, Password: c.Auth.Password}, {Password: c.Auth.Token}}, c.Auth.Users...)
	for _, a := range c.Accounts {
		users = append(users, a.Users...)
	}
	encoded := make([]string, len(users))
	for i, u := range users {
		covered := *u
		if !plainPasswords && !hashedPassword.MatchString(u.Password) {
			covered.Password = ""
		}
		text, _ := json.Marshal(&covered) // Strings and numbers always encode.
		encoded[i] = string(text)
	}
	slices.Sort(encoded)
	sum := sha256.Sum256(fmt.Append(nil, encoded))
	return binary.BigEndian.Uint32(sum[:]) // Enough to notice a difference, and too little to identify a password.
}
