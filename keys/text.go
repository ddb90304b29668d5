package keys

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Keys come as some other tool wrote them, and through editors, shells, consoles and
// configuration files. What follows takes their wrapping off. No error here quotes the
// text: most of it may be a private key.

const (
	// maxText bounds a key's text: a 4096-bit key in PEM needs 3.3 KiB, and a JSON
	// document may have it three times.
	maxKeyTextSize = 16 << 10
	// maxWraps bounds how often a text may be wrapped in another: a PEM file in base64
	// in a JSON document has two wraps.
	maxWrapDepth = 3
	// maxNesting bounds how deep a JSON document is looked into. The path of each level is
	// in memory until the walk is back: in 16 KiB there is room for 8,000 levels, whose
	// paths have 100 MB.
	maxJSONDepth = 32
)

// FileText is what a key file holds, as text that ParsePrivate and ParsePublic read: a
// file in UTF-16, as PowerShell writes it, becomes UTF-8, and a binary one base64.
func KeyFileToText(data []byte) string {
	littleEndian := strings.HasPrefix(string(data), "\xff\xfe")
	if (littleEndian || strings.HasPrefix(string(data), "\xfe\xff")) && len(data)%2 == 0 {
		units := make([]uint16, 0, len(data)/2)
		for i := 2; i < len(data); i += 2 {
			low, high := data[i], data[i+1]
			if !littleEndian {
				low, high = high, low
			}
			units = append(units, uint16(high)<<8|uint16(low))
		}
		return string(utf16.Decode(units))
	}
	if !utf8.Valid(data) || strings.ContainsRune(string(data), 0) {
		return base64.StdEncoding.EncodeToString(data)
	}
	return string(data)
}

// escapes are what JSON, shells and environment files make of line ends and of the
// signs of base64, also twice over. The order matters: the longest first.
var unescaper = strings.NewReplacer(
	`\\r`, "", `\\n`, "\n", `\r`, "", `\n`, "\n", `\t`, " ", `\/`, "/",
	`\u002b`, "+", `\u002B`, "+", `\u003d`, "=", `\u003D`, "=", `\u002f`, "/", `\u002F`, "/",
)

// trimmed is a text without a byte order mark, blanks around it, and quotes of a shell.
func trimKeyText(text string) string {
	text = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(text), "\ufeff"))
	if len(text) >= 2 && (text[0] == '"' || text[0] == '\'') && strings.IndexByte(text[1:], text[0]) == len(text)-2 {
		text = strings.TrimSpace(text[1 : len(text)-1])
	}
	return text
}

// pemBlock is one block of PEM, not decoded yet.
type pemBlock struct{ label, body string }

const pemBegin, pemEnd, pemDashes = "-----BEGIN ", "-----END ", "-----"

// pemBlocks finds the blocks of a text, whatever stands around them. encoding/pem would
// pass over a block that is indented or that has lost its line ends.
func findPEMBlocks(text string) (blocks []pemBlock, err error) {
	text = unescaper.Replace(text)
	for {
		_, rest, ok := strings.Cut(text, pemBegin)
		if !ok {
			return blocks, nil
		}
		label, rest, ok := strings.Cut(rest, pemDashes)
		if !ok || strings.ContainsAny(label, "\r\n") {
			return nil, errors.New("the line -----BEGIN … is cut short: copy the whole file")
		}
		body, rest, ok := strings.Cut(rest, pemEnd+label+pemDashes)
		if !ok {
			return nil, fmt.Errorf("the block has no line -----END %s-----: copy the whole file", truncateForError(label))
		}
		blocks = append(blocks, pemBlock{label, body})
		text = rest
	}
}

// labelled are the blocks whose labels end so, each once.
func blocksWithLabelSuffix(blocks []pemBlock, suffix string) (list []pemBlock) {
	for _, b := range blocks {
		if strings.HasSuffix(b.label, suffix) && !slices.Contains(list, b) {
			list = append(list, b)
		}
	}
	return list
}

// encrypted says whether a block is, in the way of before PKCS #8 (RFC 1421).
func (b pemBlock) isEncrypted() bool { return strings.Contains(b.body, "ENCRYPTED") }

// der decodes a block.
func (b pemBlock) decodeDER() ([]byte, error) {
	lines := strings.Split(b.body, "\n")
	lines = slices.DeleteFunc(lines, func(l string) bool { return strings.Contains(l, ":") }) // headers
	data, ok := decodeBase64Lenient(strings.Join(lines, ""))
	if !ok {
		return nil, fmt.Errorf("the block %q is damaged: it is not base64; copy the whole file", truncateForError(b.label))
	}
	return data, nil
}

// fromBase64 decodes base64 with or without line ends and padding, also the alphabet
// for addresses (RFC 4648 section 5).
func decodeBase64Lenient(text string) ([]byte, bool) {
	text = strings.Map(func(r rune) rune {
		switch r {
		case ' ', '\t', '\r', '\n', '\u00a0':
			return -1
		case '-':
			return '+'
		case '_':
			return '/'
		}
		return r
	}, text)
	data, err := base64.RawStdEncoding.Strict().DecodeString(strings.TrimRight(text, "="))
	return data, err == nil && len(data) > 0
}

// onlyKey is the one key among the texts of a document, which may have it several times.
// Where none of them is a key the error says what is wrong with the first.
func parseSingleKey[K interface{ Payload() string }](paths, values []string, parse func(string) (K, error)) (found K, err error) {
	ok := false
	err = errors.New("the JSON document has no such key: want it in a member named key, private_key or public_key")
	for i, value := range values {
		key, parseErr := parse(value)
		switch {
		case parseErr != nil && i == 0:
			err = fmt.Errorf("member %s: %w", truncateForError(paths[i]), parseErr)
		case parseErr != nil || ok && key.Payload() == found.Payload():
		case ok:
			return found, errors.New("the document has several keys: bring them one by one, each alone")
		default:
			found, ok = key, true
		}
	}
	if ok {
		err = nil
	}
	return found, err
}

// jsonTexts are the strings of a JSON document that a reader wants, each once, by the
// path of their member. A key of JSON Web Key form is refused: it is numbers.
func findJSONStrings(text string, match func(member, value string) bool) (paths, values []string, err error) {
	var document any
	if err := json.Unmarshal([]byte(text), &document); err != nil {
		return nil, nil, errors.New("it begins like a JSON document and is none: copy the whole file")
	}
	isJWK, tooDeep := false, false
	var visit func(path, member string, level int, v any)
	visit = func(path, member string, level int, v any) {
		if level > maxJSONDepth {
			tooDeep = true
			return
		}
		switch v := v.(type) {
		case map[string]any:
			if _, ok := v["kty"]; ok {
				isJWK = true
				return
			}
			for _, name := range slices.Sorted(maps.Keys(v)) {
				visit(strings.TrimPrefix(path+"."+name, "."), name, level+1, v[name])
			}
		case []any:
			for i := range v {
				visit(fmt.Sprintf("%s[%d]", path, i), member, level+1, v[i])
			}
		case string:
			if match(strings.ToLower(member), v) && !slices.Contains(values, v) {
				paths, values = append(paths, path), append(values, v)
			}
		}
	}
	visit("", "", 0, document)
	switch {
	case tooDeep:
		return nil, nil, fmt.Errorf("the JSON document has more than %d levels: bring the key alone", maxJSONDepth)
	case isJWK && len(values) == 0:
		return nil, nil, errors.New("it is a JSON Web Key: convert it to PEM first")
	}
	return paths, values, nil
}
