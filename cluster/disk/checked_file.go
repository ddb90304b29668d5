package disk

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"io"
	"os"
)

// WriteCheckedFile atomically replaces the file at path with text and a final line that holds its
// checksum. The text should end in a newline, or be empty.
func WriteCheckedFile(path, text string) error {
	return ReplaceFile(path, func(w io.Writer) error {
		_, err := io.WriteString(w, text+checksumLine([]byte(text)))
		return err
	})
}

// ReadCheckedFile returns the text that [WriteCheckedFile] wrote to path. The error wraps
// [ErrCorrupt] if the file has changed since.
func ReadCheckedFile(path string) (string, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	text := content[:max(0, len(content)-len(checksumLine(nil)))]
	if !bytes.Equal(content[len(text):], []byte(checksumLine(text))) {
		return "", fmt.Errorf("%s: %w", path, ErrCorrupt)
	}
	return string(text), nil
}

func checksumLine(text []byte) string {
	return fmt.Sprintf("crc32c %08x\n", crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli)))
}
