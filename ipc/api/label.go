package api

// CodeLabel changes the labels of a cell: LabelRequest (JSON) -> empty. It needs write access.
const CodeLabel Code = 0x3c

// LabelRequest is the payload of CodeLabel.
type LabelRequest struct {
	Cell   string            `json:"cell"`   // ID
	Labels map[string]string `json:"labels"` // an empty value removes the label
}
