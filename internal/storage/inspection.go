package storage

// Inspection is what the files of an engine say that no server has open.
type Inspection struct {
	Name    string
	Applied Applied
	State   State
	Files   []InspectedFile
	Left    []string        // files of no meaning any more, which the next start removes
	Damage  []*CorruptError // in the order of the files
	Lost    []LostMessage   // as far as it is known what was in the damaged places

	Rebuilt *Rebuilt // set if what says which messages are there is damaged, and could be recovered from the messages

	Aux map[string][]byte // the auxiliary records that were asked for and can be read
}

// InspectedFile is one file of an engine. The JSON keys are those of `cleat inspect`.
type InspectedFile struct {
	Name  string `json:"name"`
	Bytes int64  `json:"bytes"`

	// Of files with messages.
	LiveBytes   int64 `json:"live_bytes"`
	Records     int   `json:"records"`
	LiveRecords int   `json:"live_records"`
	Erased      int   `json:"erased"`
}

// LostMessage is a message that is there by right and can not be read.
type LostMessage struct {
	Seq     uint64 `json:"sequence"`
	Subject string `json:"subject"`
}

// Rebuilt says how well an index could be made out of the messages.
type Rebuilt struct {
	Exact   bool   // it is for certain the one that is damaged
	Want    uint64 // the number of messages there were
	Records bool   // no auxiliary record can have been in the damaged place
}
