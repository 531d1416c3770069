package workload

// Spelling records how a Compose file writes a name that its author has chosen. Docker keeps pg_data and pg-data apart, but in
// the cluster both are pg-data.
type Spelling struct {
	IsNetwork bool   // otherwise it names a volume
	Name      string // in the cluster
	Written   string
}

// Kind returns "volume" or "network".
func (s Spelling) Kind() string {
	if s.IsNetwork {
		return "network"
	}
	return "volume"
}

// encodeSpellings writes one record for each: 1 for a network, length of the name, name, written name.
func encodeSpellings(w *tlvWriter, kind byte, s *Spec) {
	for _, spelling := range s.Spellings {
		w.put(kind, append(appendText([]byte{boolByte(spelling.IsNetwork)}, spelling.Name), spelling.Written...))
	}
}

func decodeSpelling(r *reader, s *Spec) {
	s.Spellings = append(s.Spellings, Spelling{IsNetwork: r.byte() == 1, Name: string(r.text()), Written: r.remainder()})
}
