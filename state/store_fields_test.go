package state

import (
	"encoding"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"authd/api"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/audit"
	"authd/state/platform"
)

const (
	storedFieldsFile = "../testdata/stored-fields.txt"
	// pinnedStorageVersion is the newest version whose formats and rules must not change. A release
	// raises it to MaxStorageVersion.
	pinnedStorageVersion = 7
)

const pinnedFieldsAdvice = `Nodes of the previous release would be fenced during an upgrade, so -update refuses this.
To add a field, give it the tags since:"%[1]d" and omitzero; to add a command, give it a MinStorageVersion method.
Set MaxStorageVersion to %[1]d, follow store_version.go, and run "make record".
If you only renamed something in Go, edit its line in %[2]s.`

// changeAdvice says what to do if the recorded files of a storage version no longer match the code.
func changeAdvice(version uint16) string {
	if version <= pinnedStorageVersion {
		return "a release has pinned this storage version, so follow store_version.go to add the next"
	}
	return `if that is intended, run "make record" (see "Change stored data" in CONTRIBUTING.md)`
}

// TestStoredFields compares all that nodes store or hash with the list in storedFieldsFile.
func TestStoredFields(t *testing.T) {
	list := listStoredFields(t)
	for _, problem := range list.problems {
		t.Error(problem)
	}
	got := list.lines()
	text, err := os.ReadFile(storedFieldsFile)
	want := slices.Collect(strings.Lines(string(text)))
	pinned, unpinned := diffStoredFields(got, want)
	switch {
	case err != nil:
		t.Fatal(err)
	case pinned != "":
		advice := fmt.Sprintf(pinnedFieldsAdvice, pinnedStorageVersion+1, storedFieldsFile)
		t.Errorf("a pinned storage version has changed:\n%s%s", pinned, advice)
	case *updateHistoryFlag && !t.Failed():
		if err := os.WriteFile(storedFieldsFile, []byte(strings.Join(got, "")), 0o644); err != nil {
			t.Fatal(err)
		}
	case unpinned != "":
		t.Errorf("the stored fields have changed; %s:\n%s", changeAdvice(MaxStorageVersion), unpinned)
	}
}

// A new section of a snapshot must not escape TestStoredFields.
func TestStoredFieldsCoverAllCBORTypes(t *testing.T) {
	listed := strings.Join(listStoredFields(t).lines(), "")
	declaration := regexp.MustCompile("(?m)^type (\\w+) struct \\{\n(\t.*\n|\n)*?\t.*`cbor:")
	files, _ := filepath.Glob("../state/*.go")
	below, _ := filepath.Glob("*/*.go")
	for _, file := range slices.Concat(files, below) {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range declaration.FindAllSubmatch(source, -1) {
			name := filepath.Base(filepath.Dir(file)) + "." + string(match[1])
			if !strings.HasSuffix(file, "_test.go") && !strings.Contains(listed, " cbor "+name+".") {
				t.Errorf("%s has CBOR tags, but listStoredFields does not reach it: "+
					"add a command to commandsByCode, and anything else there", name)
			}
		}
	}
}

// snapshotObjects returns a value of each type that a snapshot stores as a CBOR item.
func snapshotObjects() []any {
	return []any{
		snapshotCore{}, platform.Zone{}, platform.NameServer{}, platform.Pool{},
		accounts.Tenant{}, accounts.AccessToken{}, Rotation{}, snapshotIdempotentResult{},
	}
}

func listStoredFields(t *testing.T) *storedFieldList {
	list := &storedFieldList{versions: map[string]int{}}
	for code, info := range commandsByCode {
		if _, ok := lookupCommand(apply.Code(code)); !ok {
			continue
		}
		c, err := info.decode(apply.MustMarshal(nil))
		if err != nil {
			t.Fatal(err)
		}
		version := int(max(MinStorageVersion.Number, info.minStorageVersion))
		list.versions[fmt.Sprintf("command %T %d", c, code)] = version
		list.add("cbor", reflect.TypeOf(c), version)
	}
	for format, roots := range map[string][]any{
		"cbor":   append(snapshotObjects(), entryEnvelope{}),
		"json":   {audit.Event{}, api.EventData{}},
		"domain": {Domain{}},
	} {
		for _, root := range roots {
			list.add(format, reflect.TypeOf(root), int(MinStorageVersion.Number))
		}
	}
	return list
}

// A storedFieldList collects the fields of stored types.
type storedFieldList struct {
	versions map[string]int // by the field's format, name, type and key
	problems []string
}

// add lists the fields that t reaches. They have at least the given version. The format is the
// struct tag that the encoder reads, or "domain" for the hand-written encoding.
func (l *storedFieldList) add(format string, t reflect.Type, version int) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		l.add(format, t.Elem(), version)
	case reflect.Interface:
		l.problems = append(l.problems, fmt.Sprintf("%s hides its fields: store a concrete type", t))
	}
	if t.Kind() != reflect.Struct || t.Implements(reflect.TypeFor[encoding.BinaryMarshaler]()) {
		return
	}
	marker, _ := t.FieldByName("_")
	isArray := strings.Contains(marker.Tag.Get(format), "toarray")
	for f := range t.Fields() {
		key := f.Tag.Get(format)
		isVisible := f.IsExported() || f.Anonymous || format == "domain"
		if key == "-" || !isVisible {
			continue
		}
		if isArray {
			key = fmt.Sprint(f.Index)
		}
		since, _ := strconv.Atoi(f.Tag.Get(storageVersionTag))
		if since > version && format != "domain" && !strings.Contains(key, "omitzero") {
			const problem = "older nodes would see %s.%s even if it is unset: it needs omitzero, and no toarray"
			l.problems = append(l.problems, fmt.Sprintf(problem, t, f.Name))
		}
		if since > MaxStorageVersion {
			l.problems = append(l.problems, fmt.Sprintf("%s.%s needs MaxStorageVersion %d", t, f.Name, since))
		}
		since = max(since, version)
		line := strings.TrimSpace(fmt.Sprintf("%s %s.%s %s %s", format, t, f.Name, storedType(f.Type), key))
		if known, ok := l.versions[line]; !ok || since < known {
			l.versions[line] = since
			l.add(format, f.Type, since)
		}
	}
}

// storedType describes t by its underlying types, which determine the encoding.
func storedType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Pointer:
		return "*" + storedType(t.Elem())
	case reflect.Slice:
		return "[]" + storedType(t.Elem())
	case reflect.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), storedType(t.Elem()))
	case reflect.Map:
		return fmt.Sprintf("map[%s]%s", storedType(t.Key()), storedType(t.Elem()))
	case reflect.Struct:
		return t.String()
	}
	return t.Kind().String()
}

func (l *storedFieldList) lines() (lines []string) {
	for _, field := range slices.Sorted(maps.Keys(l.versions)) {
		lines = append(lines, fmt.Sprintln(l.versions[field], field))
	}
	return lines
}

// diffStoredFields returns the added and removed lines of the pinned versions, and of later ones.
func diffStoredFields(got, want []string) (pinned, unpinned string) {
	report := func(sign string, lines, others []string) {
		for _, line := range lines {
			first, _, _ := strings.Cut(line, " ")
			switch version, _ := strconv.Atoi(first); {
			case slices.Contains(others, line):
			case version <= pinnedStorageVersion:
				pinned += sign + line
			default:
				unpinned += sign + line
			}
		}
	}
	report("- ", want, got)
	report("+ ", got, want)
	return pinned, unpinned
}
