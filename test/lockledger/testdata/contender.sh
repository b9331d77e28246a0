# The job of cleat lock. See Contender in ../ledger.go.
token=$CLEAT_FENCING_TOKEN
tick() { now=${EPOCHREALTIME/[.,]/}; }
record() { echo "$now $1 $token $CONTENDER $HOLDER" >>"$JOURNAL"; }

tick
record started
for ((end = now + HOLD_MS * 1000; now < end; )); do
  sleep 0.05
  tick
  record working
done
if printf 'check %s %s\nput %s.data %s\n' "$KEY" "$token" "$KEY" "$token" | "$CLEAT" kv txn "$BUCKET" >/dev/null 2>&1; then
  record wrote
fi
tick
record working
