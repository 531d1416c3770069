package accept

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
)

// Choice is one value of --accept. Without an object, it is about all refusals of its kind.
type Choice struct {
	Kind   Kind
	Object string
}

// String returns KIND=OBJECT, or only the kind.
func (c Choice) String() string {
	if c.Object == "" {
		return string(c.Kind)
	}
	return string(c.Kind) + "=" + c.Object
}

// Flag returns the flag as a shell takes it.
func (c Choice) Flag() string { return cmdline.Format("--accept %s", c.String()) }

// Remedy returns the sentence that offers the flag.
func (c Choice) Remedy() string { return "To go on anyway, add " + c.Flag() + "." }

// Set has all that an operator has accepted.
type Set []Choice

// Has reports whether all refusals of a kind are lifted. That needs an --accept without an object, and a kind that requires none.
func (s Set) Has(kind Kind) bool {
	return slices.Contains(s, Choice{Kind: kind}) && !kind.Rule().NeedsObject
}

// Names reports whether an object has been accepted by its name.
func (s Set) Names(kind Kind, object string) bool { return slices.Contains(s, Choice{kind, object}) }

// Lifts reports whether the refusal of a kind for an object has been accepted.
func (s Set) Lifts(kind Kind, object string) bool { return s.Has(kind) || s.Names(kind, object) }

// Standing returns the refusals that have not been accepted.
func (s Set) Standing(refusals []Refusal) []Refusal {
	return slices.DeleteFunc(slices.Clone(refusals), func(r Refusal) bool { return s.Lifts(r.Kind, r.Object) })
}

// Parse returns the choices in a value of --accept, which has commas between them. A path may have commas too, so a comma
// ends one only if a known kind follows.
func Parse(text string, known []Kind) (choices Set, _ error) {
	for word := range strings.SplitSeq(text, ",") {
		choice, hasEquals := parseWord(word)
		last := len(choices) - 1
		followsPath := last >= 0 && choices[last].Object != "" && choices[last].Kind.Rule().Object == Path

		switch isKnown := slices.Contains(known, choice.Kind); {
		case !isKnown && followsPath:
			choices[last].Object += "," + word
		case !isKnown:
			return nil, fmt.Errorf("this command has no refusal of the kind %.40q, expected one of %s", choice.Kind, Join(known))
		case hasEquals && choice.Kind.Rule().Object == "":
			return nil, fmt.Errorf("%s takes no object, so leave out the =", choice.Kind)
		case choice.Object == "" && (hasEquals || choice.Kind == Stop):
			return nil, fmt.Errorf("expected %s=%s", choice.Kind, choice.Kind.Rule().Object)
		default:
			choices = append(choices, choice)
		}
	}
	return choices, nil
}

func parseWord(word string) (_ Choice, hasEquals bool) {
	if neighbour, isStop := strings.CutPrefix(word, string(Stop)+"-"); isStop {
		return Choice{Stop, neighbour}, true
	}

	kind, object, hasEquals := strings.Cut(word, "=")
	return Choice{Kind(kind), object}, hasEquals
}
