package api

// Commands of clusters that require operator signatures. Package internal/trust defines their documents.
const (
	CodeTrust       Code = 0x60 // r  subject, or empty for all -> trust.View (JSON), which always has the roster
	CodeStatement   Code = 0x61 // w  encoded statement -> empty; stores it even if it is not authorized yet
	CodeSignedWrite Code = 0x62 // w  as CodeSet or CodeDelete, with an encoded statement as the value
)

// ErrorUnsigned (ENOKEY) refuses an otherwise valid change that needs a signature. It carries no message, but
// what to sign: the key of a write, or the incarnation of a cell that is to be forgotten.
const ErrorUnsigned uint16 = 126

// AdmissionCheck is one of the checks that a workload passes before it runs.
type AdmissionCheck struct {
	Name   string `json:"name"`
	Passed bool   `json:"passed"`
	Detail string `json:"detail"`
}
