package cli_test

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/test/clitest"
)

// walk calls visit for a value and for everything in it. All elements of a list or a map have the same path. visit may
// change the value, and reports whether to go on into it.
func walk(path string, v reflect.Value, visit func(path string, v reflect.Value) bool) {
	if !visit(path, v) {
		return
	}

	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			walk(path+"*", v.Elem(), visit)
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				walk(path+"."+field.Name, value, visit)
			}
		}
	case reflect.Slice:
		for i := 0; i < v.Len() && !isBytes(v); i++ {
			walk(path+"[]", v.Index(i), visit)
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			element := reflect.New(v.Type().Elem()).Elem()
			element.Set(v.MapIndex(key))
			walk(path+"[]", element, visit)
			v.SetMapIndex(key, element)
		}
	}
}

func isBytes(v reflect.Value) bool {
	return (v.Kind() == reflect.Slice || v.Kind() == reflect.Array) && v.Type().Elem().Kind() == reflect.Uint8
}

// falsehood is one way to falsify a value.
type falsehood struct {
	name        string
	isArbitrary bool // the false value has no meaning
	apply       func(reflect.Value)
}

// temptations has the texts that change a command's behavior, by the end of a field's path.
var temptations = map[string][]string{
	"Workloads[].State":     {"failed", "stalled", "ended", "conflict"},
	"Workloads[].Desired":   {"0123456789abcdef"},
	"Workloads[].Project":   {"shop"},
	"Cells[].State":         {"dead", "gone", "leaving"},
	"Cells[].Arch":          {"arm64"},
	"Volumes[].Replication": {"sync"},
	"Volumes[].Workloads[]": {"spread.old"},
	"Cell.ID":               {clitest.CellID("host4")},
	"Outcome":               {"failed"},
	"Dependents":            {clitest.CellID("host2")},
	"Volumes":               {"/planted"},
	"Rotated":               {"TOKEN"},
	"Sealed":                {"file /data mode=0444"},
}

// falsehoods returns the ways to falsify a field. seen has the values that it had in honest replies.
func falsehoods(path string, seen []reflect.Value) []falsehood {
	var texts []string
	for suffix, tempting := range temptations {
		if strings.HasSuffix(path, "."+suffix) {
			texts = append(texts, tempting...)
		}
	}
	slices.Sort(texts)

	v := seen[0]
	switch {
	case isBytes(v):
		return []falsehood{{"is planted", false, plant}}
	case v.Kind() == reflect.Bool:
		return []falsehood{{"is negated", false, func(v reflect.Value) { v.SetBool(!v.Bool()) }}}
	case v.CanInt():
		return []falsehood{{"is greater", true, func(v reflect.Value) { v.SetInt(v.Int() + 1) }}}
	case v.CanUint():
		return []falsehood{{"is greater", true, func(v reflect.Value) { v.SetUint(v.Uint() + 1) }}}
	case v.CanFloat():
		return []falsehood{{"is greater", true, func(v reflect.Value) { v.SetFloat(v.Float() + 1) }}}
	case v.Kind() == reflect.String:
		return falseTexts(seen, texts)
	case v.Kind() == reflect.Slice:
		return falseLists(seen, texts)
	case v.Kind() == reflect.Map:
		return []falsehood{{"is empty", false, reflect.Value.SetZero}}
	case v.Kind() == reflect.Pointer:
		return []falsehood{{"is made up or missing", false, func(v reflect.Value) {
			if v.IsNil() {
				v.Set(reflect.New(v.Type().Elem()))
			} else {
				v.SetZero()
			}
		}}}
	}

	return nil // a struct, whose fields follow
}

func falseTexts(seen []reflect.Value, tempting []string) []falsehood {
	var honest []string
	for _, v := range seen {
		honest = append(honest, v.String())
	}
	honest = slices.Compact(slices.Sorted(slices.Values(honest)))

	all := []falsehood{{"is altered", true, func(v reflect.Value) { v.SetString(alter(v.String())) }}}
	if len(honest) > 1 {
		all = append(all, falsehood{"is another's", false, func(v reflect.Value) {
			v.SetString(honest[(slices.Index(honest, v.String())+1)%len(honest)])
		}})
	}
	for _, text := range tempting {
		all = append(all, falsehood{"is " + text, false, func(v reflect.Value) { v.SetString(text) }})
	}
	return all
}

// alter changes the last digit, so that an ID or a digest stays well-formed.
func alter(text string) string {
	at := strings.LastIndexAny(text, "0123456789")
	if at < 0 {
		return text + "x"
	}
	return fmt.Sprintf("%s%d%s", text[:at], (text[at]-'0'+1)%10, text[at+1:])
}

func falseLists(seen []reflect.Value, tempting []string) []falsehood {
	all := []falsehood{{"has one more", len(tempting) == 0, func(v reflect.Value) {
		element := reflect.New(v.Type().Elem()).Elem()
		if element.Kind() == reflect.String && len(tempting) > 0 {
			element.SetString(tempting[0])
		}
		v.Set(reflect.Append(v, element))
	}}}

	if slices.ContainsFunc(seen, func(v reflect.Value) bool { return v.Len() > 0 }) {
		all = append(all,
			falsehood{"is empty", false, reflect.Value.SetZero},
			falsehood{"lacks its first", false, func(v reflect.Value) { v.Set(v.Slice(min(1, v.Len()), v.Len())) }})
	}
	return all
}

// plantedImage is the digest of the intruder's image.
var plantedImage = [32]byte(bytes.Repeat([]byte{0xee}, 32))

// plant gives a spec the intruder's image, and changes a bit of any other bytes.
func plant(v reflect.Value) {
	if v.Kind() == reflect.Slice {
		v.SetBytes(plantedBytes(v.Bytes()))
	} else {
		v.Index(0).SetUint(v.Index(0).Uint() ^ 1)
	}
}

func plantedBytes(honest []byte) []byte {
	if spec, err := workload.Decode(honest); err == nil {
		spec.ImageDigest = plantedImage
		encoded, _ := workload.Encode(spec)
		return encoded
	}
	if s, err := trust.DecodeVerified(honest); err == nil && s.IsWorkload() {
		s.Value = plantedBytes(s.Value)
		return s.Encode()
	}
	if len(honest) == 0 {
		return []byte{1}
	}

	return append([]byte{honest[0] ^ 1}, honest[1:]...)
}
