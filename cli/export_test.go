package cli

// Synonyms lets the external tests check each suggestion.
var Synonyms = synonyms
