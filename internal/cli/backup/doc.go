// Package backup copies the streams of an account to a directory or to S3, follows their changes, and restores them to
// a point in time. It is a client of the JetStream API and never prints or prompts.
//
// A target holds backups, each in a directory that only one process ever writes:
//
//	ID/backup.json           the head: a summary and the number of committed manifests; replaced atomically
//	ID/manifest-NNNNNNNN     a checkpoint: the streams that changed, with the size and SHA-256 of their files
//	ID/full-NNNNNNNN         a copy of one stream
//	ID/changes-NNNNNNNN      the consecutive revisions of one stream that follow its previous file
//
// Data is written first, then the manifest, then the head, so an interrupted run commits nothing. A follower that takes
// over starts a backup that names the previous one as its parent. A backup and its ancestors form a chain.
// docs/dev/data-files.md specifies the format.
//
// The package uses these terms:
//
//   - A follower is a continuous backup process (Follower). It has nothing to do with Raft followers.
//   - A survey is one listing of the account's streams and their states.
//   - A checkpoint is one pass over the surveyed streams, which ends by committing a manifest.
//   - A track is the writer's progress in one stream, and its tail is the consumer that receives the stream's changes.
//   - A point is the moment to which one stream is restored.
package backup
