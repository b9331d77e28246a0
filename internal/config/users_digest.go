package config

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
)

// UsersDigest is equal for configurations that have the same users, in any order, with the same accounts, passwords
// and permissions. It can change between versions.
func (c *Config) UsersDigest() string {
	users := append([]*User{{Name: c.Auth.User, Password: c.Auth.Password}, {Password: c.Auth.Token}}, c.Auth.Users...)
	for _, a := range c.Accounts {
		users = append(users, a.Users...)
	}
	encoded := make([]string, len(users))
	for i, u := range users {
		text, _ := json.Marshal(u) // Strings and numbers always encode.
		encoded[i] = string(text)
	}
	slices.Sort(encoded)
	sum := sha256.Sum256(fmt.Append(nil, encoded))
	return fmt.Sprintf("%x", sum[:4]) // Enough to notice a difference, and too little to identify a password.
}
