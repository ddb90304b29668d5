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

// Keys arrive in the formats of other tools, often altered by editors, shells, consoles and
// configuration files. The functions in this file undo that. Their errors never quote the key data,
// which may be private.

const (
	// maxKeyTextSize limits the size of the input in bytes. A 4096-bit key in PEM needs 3.3 KiB,
	// and a JSON document may contain it three times.
	maxKeyTextSize = 16 << 10
	// maxEncodingLayers limits the layers of encoding around a key. A PEM file in base64 in a JSON
	// document has two.
	maxEncodingLayers = 3
	// maxJSONDepth limits the nesting of a JSON document. The search keeps the path of every
	// enclosing level in memory, and a 16 KiB document could have 8,000 levels whose paths total
	// 100 MB.
	maxJSONDepth = 32
)

// KeyFileToText converts the contents of a key file to text for [ParsePrivate] and [ParsePublic].
// It converts UTF-16, which PowerShell writes, to UTF-8, and binary data to base64.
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

// keyTextUnescaper undoes the escaping of newlines and base64 characters by JSON, shells and
// environment files. Doubly escaped newlines must come first in the list.
var keyTextUnescaper = strings.NewReplacer(
	`\\r`, "", `\\n`, "\n", `\r`, "", `\n`, "\n", `\t`, " ", `\/`, "/",
	`\u002b`, "+", `\u002B`, "+", `\u003d`, "=", `\u003D`, "=", `\u002f`, "/", `\u002F`, "/",
)

// trimKeyText removes a byte order mark, surrounding white space and shell quotes from text.
func trimKeyText(text string) string {
	text = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(text), "\ufeff"))
	if len(text) >= 2 && (text[0] == '"' || text[0] == '\'') && strings.IndexByte(text[1:], text[0]) == len(text)-2 {
		text = strings.TrimSpace(text[1 : len(text)-1])
	}
	return text
}

// A pemBlock is a PEM block whose body has not been decoded.
type pemBlock struct{ label, body string }

const pemBegin, pemEnd, pemDashes = "-----BEGIN ", "-----END ", "-----"

// findPEMBlocks returns the PEM blocks in text, ignoring any text around them. Unlike encoding/pem,
// it accepts blocks that are indented or have lost their newlines.
func findPEMBlocks(text string) (blocks []pemBlock, err error) {
	text = keyTextUnescaper.Replace(text)
	for {
		_, rest, ok := strings.Cut(text, pemBegin)
		if !ok {
			return blocks, nil
		}
		label, rest, ok := strings.Cut(rest, pemDashes)
		if !ok || strings.ContainsAny(label, "\r\n") {
			return nil, errors.New("the -----BEGIN line is truncated: copy the whole file")
		}
		body, rest, ok := strings.Cut(rest, pemEnd+label+pemDashes)
		if !ok {
			return nil, fmt.Errorf("the PEM block has no -----END %s----- line: copy the whole file", truncateForError(label))
		}
		blocks = append(blocks, pemBlock{label, body})
		text = rest
	}
}

// blocksWithLabelSuffix returns the blocks whose label ends in suffix, without duplicates.
func blocksWithLabelSuffix(blocks []pemBlock, suffix string) (list []pemBlock) {
	for _, b := range blocks {
		if strings.HasSuffix(b.label, suffix) && !slices.Contains(list, b) {
			list = append(list, b)
		}
	}
	return list
}

// isEncrypted reports whether b uses legacy PEM encryption (RFC 1421).
func (b pemBlock) isEncrypted() bool { return strings.Contains(b.body, "ENCRYPTED") }

// decodeDER returns the bytes encoded in the block's body.
func (b pemBlock) decodeDER() ([]byte, error) {
	lines := strings.Split(b.body, "\n")
	lines = slices.DeleteFunc(lines, func(l string) bool { return strings.Contains(l, ":") }) // drop headers
	data, ok := decodeBase64Lenient(strings.Join(lines, ""))
	if !ok {
		return nil, fmt.Errorf("the block %q is damaged: it is not base64; copy the whole file", truncateForError(b.label))
	}
	return data, nil
}

// decodeBase64Lenient decodes standard or URL-safe base64 (RFC 4648, section 5), ignoring white
// space and padding. It reports false if text is invalid or empty.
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

// parseSingleKey returns the only key among the given JSON values, in which it may occur more than
// once. If no value is a key, it returns the error for the first value.
func parseSingleKey[K interface{ Payload() string }](paths, values []string, parse func(string) (K, error)) (found K, err error) {
	ok := false
	err = errors.New("the JSON document has no key of the requested kind: want it in a member named key, private_key or public_key")
	for i, value := range values {
		key, parseErr := parse(value)
		switch {
		case parseErr != nil && i == 0:
			err = fmt.Errorf("member %s: %w", truncateForError(paths[i]), parseErr)
		case parseErr != nil || ok && key.Payload() == found.Payload():
		case ok:
			return found, errors.New("the document has several keys: import them separately")
		default:
			found, ok = key, true
		}
	}
	if ok {
		err = nil
	}
	return found, err
}

// findJSONStrings returns the distinct strings in a JSON document that satisfy match, along with
// their paths. It rejects a document that has only JSON Web Keys, which store a key as separate
// numbers.
func findJSONStrings(text string, match func(member, value string) bool) (paths, values []string, err error) {
	var document any
	if err := json.Unmarshal([]byte(text), &document); err != nil {
		return nil, nil, errors.New("input looks like JSON but is not valid: copy the whole file")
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
				paths = append(paths, path)
				values = append(values, v)
			}
		}
	}
	visit("", "", 0, document)
	switch {
	case tooDeep:
		return nil, nil, fmt.Errorf("the JSON document has more than %d levels: import only the key", maxJSONDepth)
	case isJWK && len(values) == 0:
		return nil, nil, errors.New("input is a JSON Web Key: convert it to PEM first")
	}
	return paths, values, nil
}
