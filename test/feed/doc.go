// Package feed tests everything that follows a bucket against real servers: views, observers of locks, mirrors, sources
// and continuous backups.
package feed
