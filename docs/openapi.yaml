openapi: 3.0.3
info:
  title: cleat HTTP API
  version: "1"
  description: >
    Gets, puts, deletes, lists and watches the keys of a bucket, commits transactions and manages leases. Each request
    acts as a client with the request's credentials.
    The server offers the API if its configuration has kv { http: "HOST:PORT" }.
security: [{}, {basic: []}, {bearer: []}]
paths:
  /v1/kv/:
    parameters:
      - $ref: "#/components/parameters/inbox"
    get:
      operationId: listBuckets
      summary: List the buckets, sorted by name
      responses:
        "200":
          description: The account's buckets.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Buckets"}}
        "304": {description: "The request has If-None-Match: *."}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "412": {$ref: "#/components/responses/Conflict"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/kv/{bucket}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - $ref: "#/components/parameters/inbox"
    get:
      operationId: listKeys
      summary: List a page of keys in key order, or watch keys
      parameters:
        - {name: filter, in: query, description: A key or a pattern of keys. A wildcard must be a whole token., schema: {type: string, default: ">"}}
        - {name: after, in: query, description: The next field of the previous page. Not for a watch., schema: {type: string}}
        - {name: limit, in: query, description: The page size. Not for a watch., schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}}
        - {name: values, in: query, description: Include the values. A page then also ends at a size limit. Not for a watch., schema: {type: boolean, default: false}}
        - $ref: "#/components/parameters/watch"
        - $ref: "#/components/parameters/lastEventID"
      responses:
        "200":
          description: A page from one consistent view, or the events of a watch.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
            text/event-stream: {schema: {$ref: "#/components/schemas/Events"}}
        "304": {description: "The request has If-None-Match: *."}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "410": {$ref: "#/components/responses/Gone"}
        "412": {$ref: "#/components/responses/Conflict"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/kv/{bucket}/{key}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - name: key
        in: path
        required: true
        description: Slashes may be literal or percent-encoded.
        schema: {type: string, pattern: '^[-/_=a-zA-Z0-9]+(\.[-/_=a-zA-Z0-9]+)*$'}
      - name: If-Match
        in: header
        description: A list of ETags, one of which the key must have, or * for any existing key. Weak ETags never match, and a deleted key has none.
        schema: {type: string}
      - name: If-None-Match
        in: header
        description: A list of ETags that the key must not have, or * for a key that is new or deleted. Otherwise a get yields 304, and a write 412.
        schema: {type: string}
      - $ref: "#/components/parameters/inbox"
    get:
      operationId: getKey
      summary: Get a value, or watch a key
      parameters:
        - $ref: "#/components/parameters/watch"
        - $ref: "#/components/parameters/lastEventID"
      responses:
        "200":
          description: The value, or the events of a watch, which have no ETag.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Cleat-Expiry: {$ref: "#/components/headers/Expiry"}
            Cleat-Remaining: {$ref: "#/components/headers/Remaining"}
          content:
            application/octet-stream: {schema: {type: string, format: binary}}
            text/event-stream: {schema: {$ref: "#/components/schemas/Events"}}
        "304":
          description: The key is still at the revision in If-None-Match.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Cleat-Expiry: {$ref: "#/components/headers/Expiry"}
            Cleat-Remaining: {$ref: "#/components/headers/Remaining"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "410": {$ref: "#/components/responses/Gone"}
        "412": {$ref: "#/components/responses/Conflict"}
        "503": {$ref: "#/components/responses/Unavailable"}
    put:
      operationId: putKey
      summary: Store a value
      parameters:
        - name: ttl
          in: query
          description: The key's TTL in whole seconds, as a number or a duration. The bucket must have a marker TTL.
          schema: {type: string, example: 30s}
        - $ref: "#/components/parameters/message"
        - $ref: "#/components/parameters/messageID"
        - $ref: "#/components/parameters/lease"
      requestBody:
        description: The value. The content type is ignored.
        content:
          application/octet-stream: {schema: {type: string, format: binary}}
      responses:
        "200": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "412": {$ref: "#/components/responses/Conflict"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
    delete:
      operationId: deleteKey
      summary: Write a delete marker, even if the key does not exist
      parameters:
        - $ref: "#/components/parameters/message"
        - $ref: "#/components/parameters/messageID"
        - $ref: "#/components/parameters/lease"
      responses:
        "200": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "412": {$ref: "#/components/responses/Conflict"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
  /v1/incr/{bucket}/{key}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - {name: key, in: path, required: true, description: Slashes may be literal or percent-encoded., schema: {type: string}}
      - $ref: "#/components/parameters/inbox"
    post:
      operationId: incrementKey
      summary: Add to the decimal integer in a key
      description: A missing, deleted or expired key counts as 0. The request has no body. The user must be allowed to read and write the key.
      parameters:
        - {name: amount, in: query, schema: {type: integer, format: int64, default: 1}}
        - name: ttl
          in: query
          description: The key's TTL in whole seconds, as a number or a duration. Without it, the key's own TTL restarts.
          schema: {type: string, example: 2m}
        - name: keep_expiry
          in: query
          description: An existing key keeps its deadline, or its lack of one, so ttl applies only to a new key.
          schema: {type: boolean, default: false}
        - name: must_exist
          in: query
          description: A missing, deleted or expired key gets 404, and is not created.
          schema: {type: boolean, default: false}
        - $ref: "#/components/parameters/message"
      responses:
        "200":
          description: The increment is committed.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Cleat-Expiry: {$ref: "#/components/headers/Expiry"}
            Cleat-Remaining: {$ref: "#/components/headers/Remaining"}
          content:
            application/json:
              schema:
                type: object
                required: [key, revision, value]
                properties:
                  key: {type: string}
                  revision: {type: integer, format: int64, minimum: 1}
                  value: {type: integer, format: int64}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409":
          description: The value is no 64-bit integer, the result would overflow, or the key belongs to a lock. Nothing changed.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Error"}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
  /v1/touch/{bucket}/{key}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - {name: key, in: path, required: true, description: Slashes may be literal or percent-encoded., schema: {type: string}}
      - $ref: "#/components/parameters/inbox"
    post:
      operationId: touchKey
      summary: Restart a key's TTL, and get its value
      description: A key without a TTL is only read. The request has no body. The user must be allowed to read and write the key.
      parameters:
        - name: ttl
          in: query
          description: The key's new TTL in whole seconds, as a number or a duration. Without it, the key's own TTL restarts.
          schema: {type: string, example: 30m}
        - $ref: "#/components/parameters/message"
      responses:
        "200":
          description: The value.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Cleat-Expiry: {$ref: "#/components/headers/Expiry"}
            Cleat-Remaining: {$ref: "#/components/headers/Remaining"}
          content:
            application/octet-stream: {schema: {type: string, format: binary}}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409":
          description: The key belongs to a lock. Nothing changed.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Error"}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
  /v1/txn/{bucket}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - $ref: "#/components/parameters/inbox"
    post:
      operationId: transact
      summary: Check and change several keys atomically
      parameters:
        - $ref: "#/components/parameters/message"
        - $ref: "#/components/parameters/messageID"
        - $ref: "#/components/parameters/lease"
      requestBody:
        required: true
        description: At most 4 MiB and 1,000 writes. The content type is ignored.
        content:
          application/json: {schema: {$ref: "#/components/schemas/Transaction"}}
      responses:
        "200":
          description: All conditions held, and all writes are committed.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Committed"}}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "412": {$ref: "#/components/responses/Conflict"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
  /v1/leases/{bucket}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - $ref: "#/components/parameters/inbox"
    get:
      operationId: listLeases
      summary: List the leases and sessions, sorted by id
      responses:
        "200":
          description: The bucket's leases.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Leases"}}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "503": {$ref: "#/components/responses/Unavailable"}
    post:
      operationId: grantLease
      summary: Create a lease
      parameters:
        - {name: ttl, in: query, required: true, description: "Whole seconds, as a number or a duration.", schema: {type: string, example: 30s}}
      responses:
        "200":
          description: The new lease.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Lease"}}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
  /v1/leases/{bucket}/{id}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - $ref: "#/components/parameters/inbox"
      - {name: id, in: path, required: true, schema: {type: string}}
    put:
      operationId: renewLease
      summary: Restart the TTL of a lease
      responses:
        "200":
          description: The renewed lease.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Lease"}}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
    delete:
      operationId: revokeLease
      summary: End a lease and delete its keys
      parameters:
        - $ref: "#/components/parameters/message"
      responses:
        "200":
          description: The lease has ended.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Revoked"}}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
  /v1/locks/{bucket}/{key}:
    parameters:
      - $ref: "#/components/parameters/bucket"
      - $ref: "#/components/parameters/inbox"
      - {name: key, in: path, required: true, schema: {type: string}}
    post:
      operationId: acquireLock
      summary: Wait for a lock
      description: Hanging up gives up the lock. Repeating the request with the same id keeps the place in the queue, also after a 503.
      parameters:
        - {name: id, in: query, description: Unique to the contender; random by default., schema: {type: string, maxLength: 64}}
        - {name: ttl, in: query, schema: {type: string, default: 10s}}
        - {name: wait, in: query, description: "When to answer 202, up to 1h. Without it, a request that ends in the queue gets 503.", schema: {type: string}}
        - {name: try, in: query, description: Answer 409 instead of waiting., schema: {type: boolean, enum: [true]}}
        - {name: epoch, in: query, description: The epoch in which the contender has waited before., schema: {type: string}}
      requestBody:
        description: The key's value while the lock is held, up to 4 KiB.
        content:
          application/octet-stream: {}
      responses:
        "200": {$ref: "#/components/responses/Contender"}
        "202": {$ref: "#/components/responses/Contender"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Contender"}
        "410": {$ref: "#/components/responses/Contender"}
        "412": {$ref: "#/components/responses/NoLocks"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "429": {$ref: "#/components/responses/QueueFull"}
        "503": {$ref: "#/components/responses/NotGranted"}
        "504": {$ref: "#/components/responses/Unknown"}
        "507": {$ref: "#/components/responses/Full"}
    put:
      operationId: renewLock
      summary: Restart the TTL of a holder or a waiter
      parameters:
        - {name: id, in: query, required: true, schema: {type: string}}
      responses:
        "200": {$ref: "#/components/responses/Contender"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Contender"}
        "410": {$ref: "#/components/responses/Contender"}
        "412": {$ref: "#/components/responses/NoLocks"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
    delete:
      operationId: releaseLock
      summary: Give up a lock or a place in its queue
      parameters:
        - {name: id, in: query, required: true, schema: {type: string}}
        - {name: token, in: query, description: Release only the hold with this token., schema: {type: integer, format: int64, minimum: 1}}
        - {name: final, in: query, description: "Retire the id for 15 minutes, so that a delayed POST gets 410.", schema: {type: boolean, enum: [true]}}
      responses:
        "200": {$ref: "#/components/responses/Contender"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NotFound"}
        "412": {$ref: "#/components/responses/NoLocks"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/Unknown"}
components:
  securitySchemes:
    basic: {type: http, scheme: basic}
    bearer: {type: http, scheme: bearer, description: "A token, or a bearer user JWT in operator mode."}
  parameters:
    bucket: {name: bucket, in: path, required: true, schema: {type: string, pattern: "^[-_a-zA-Z0-9]+$"}}
    watch:
      name: watch
      in: query
      description: Respond with server-sent events. Accepting text/event-stream has the same effect.
      schema: {type: boolean, enum: [true]}
    message:
      name: message
      in: query
      description: The reason for the change, on one line. The bucket must be audited.
      schema: {type: string}
    messageID:
      name: Nats-Msg-Id
      in: header
      description: A unique id. Repeating the request within the bucket's duplicate window, normally two minutes, succeeds and changes nothing.
      schema: {type: string}
    lease:
      name: Cleat-Lease
      in: header
      description: The id of a lease. The keys that the request puts are deleted when it ends.
      schema: {type: string}
    lastEventID:
      name: Last-Event-ID
      in: header
      description: Resume a watch after this revision, or after the last id of an event stream.
      schema: {type: string, pattern: "^[0-9]+(-[0-9a-z]+([_.][0-9]+)?)?$"}
    inbox:
      name: Cleat-Inbox-Prefix
      in: header
      description: The inbox prefix of a user who may not subscribe to _INBOX.
      schema: {type: string}
  headers:
    ETag: {description: The revision in double quotes., schema: {type: string, pattern: '^"[0-9]+"$'}}
    Expiry:
      description: What ends the key first. It is unknown in a mirror, and if the time of the key's lease cannot be read.
      schema: {type: string, enum: [key_ttl, bucket_ttl, lease, session, never, unknown]}
    Remaining:
      description: The seconds until the key expires, by the server's clock. Absent if Cleat-Expiry is never or unknown.
      schema: {type: string, pattern: '^[0-9]+\.[0-9]{3}$'}
  responses:
    Written:
      description: The write is committed.
      headers:
        ETag: {$ref: "#/components/headers/ETag"}
      content:
        application/json: {schema: {$ref: "#/components/schemas/Key"}}
    Invalid:
      description: The bucket name, the key, a header or a parameter is invalid or too long.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Unauthorized:
      description: The credentials are missing or wrong.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Forbidden:
      description: A permission is missing, or the origin is not allowed.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    NotFound:
      description: The bucket, the key or the lease does not exist.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Gone:
      description: The watch cannot resume. Start a new one.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Conflict:
      description: The key is not in the expected state. Nothing changed.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    TooLarge:
      description: The write exceeds the size limit of the bucket or the server.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Unavailable:
      description: The request did not happen. It is safe to retry.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Unknown:
      description: The write may have happened, or may still happen.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Full:
      description: The bucket, the account or the disk is full. Nothing changed.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Contender:
      description: The contender is held or released (200), waiting (202 or 409), busy (409) or lost (410).
      content:
        application/json: {schema: {$ref: "#/components/schemas/Contender"}}
    NotGranted:
      description: The lock was not granted. If the reply has a state, the contender keeps its place for one TTL.
      content:
        application/json:
          schema:
            type: object
            required: [error]
            properties:
              error: {type: string, minLength: 1}
              id: {type: string}
              state: {enum: [waiting]}
              lease: {type: string}
              reason: {type: string}
              valid_seconds: {type: number}
              epoch: {type: string}
    NoLocks:
      description: The bucket's settings or the cluster's format do not allow locks.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    QueueFull:
      description: The lock has too many waiters.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
  schemas:
    Contender:
      type: object
      required: [id, state, epoch]
      properties:
        id: {type: string}
        state: {enum: [held, waiting, busy, lost, released]}
        token: {type: integer}
        lease: {type: string}
        reason: {enum: [held, occupied, deposed, abandoned, turn, epoch, final]}
        hint: {type: string, description: What to do if waiting will not help.}
        valid_seconds: {type: number, description: The lease lasts at least this long from when the request was sent.}
        epoch: {type: string, description: Changes when the bucket is recreated or restored.}
    Error:
      type: object
      required: [error]
      properties:
        error: {type: string, minLength: 1}
    Key:
      type: object
      required: [key, revision]
      properties:
        key: {type: string}
        revision: {type: integer, format: int64, minimum: 1}
    ListedKey:
      type: object
      description: Only a listing with values has created, encoding and value.
      required: [key, revision]
      properties:
        key: {type: string}
        revision: {type: integer, format: int64, minimum: 1}
        created: {type: string, format: date-time}
        encoding: {type: string, enum: [text, base64]}
        value: {type: string}
    Buckets:
      type: object
      required: [buckets]
      properties:
        buckets:
          type: array
          items: {type: object, required: [bucket], properties: {bucket: {type: string}}}
    Page:
      type: object
      required: [keys]
      properties:
        keys: {type: array, items: {$ref: "#/components/schemas/ListedKey"}}
        next: {type: string, description: The after parameter of the next page. The last page has none.}
    Transaction:
      type: object
      required: [steps]
      additionalProperties: false
      properties:
        steps: {type: array, minItems: 1, items: {$ref: "#/components/schemas/Step"}}
    Step:
      type: object
      description: A step has at most one of revision and absent, and a check has one. The other may then be null. A key's conditions cannot follow a write of it.
      required: [op, key]
      additionalProperties: false
      properties:
        op: {type: string, enum: [put, delete, purge, check]}
        key: {type: string}
        revision: {type: integer, format: int64, minimum: 0, nullable: true, description: "The key must be at this revision. 0 means no entry, not even a marker."}
        absent: {type: boolean, nullable: true, description: "The key must be new, deleted or expired."}
        value: {type: string, description: Required for a put.}
        encoding: {type: string, enum: [text, base64], description: For a put. The default is text.}
        ttl: {type: string, example: 30s, description: For a put.}
        lease: {type: string, description: For a put. It overrides Cleat-Lease.}
    Committed:
      type: object
      required: [changes]
      properties:
        revision: {type: integer, format: int64, description: "Of the last write, or without writes one at which the checks held. A duplicate has none."}
        changes: {type: integer, description: "The number of writes, whose revisions are consecutive."}
        duplicate: {type: boolean, description: An earlier request with this Nats-Msg-Id was committed.}
    Lease:
      type: object
      required: [id, ttl_seconds, remaining_seconds, keys, session]
      properties:
        id: {type: string}
        ttl_seconds: {type: number}
        remaining_seconds: {type: number}
        keys: {type: integer}
        session: {type: boolean, description: It holds the ephemeral keys of a connection.}
    Leases:
      type: object
      required: [leases]
      properties:
        leases: {type: array, items: {$ref: "#/components/schemas/Lease"}}
    Revoked:
      type: object
      required: [deleted]
      properties:
        deleted: {type: integer, description: The number of keys.}
    Events:
      type: string
      description: Server-sent events. Each has a revision as its id and an Event as its data.
    Event:
      type: object
      required: [key, revision, operation, created, encoding, value]
      properties:
        key: {type: string}
        revision: {type: integer, format: int64, minimum: 1}
        operation: {type: string, enum: [PUT, DELETE, PURGE]}
        created: {type: string, format: date-time}
        encoding: {type: string, enum: [text, base64]}
        value: {type: string}
