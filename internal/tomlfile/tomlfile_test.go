package tomlfile

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestReadStopsAtSizeLimit(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	written := make(chan int)
	go func() {
		n, _ := w.Write(make([]byte, 8*maxBytes))
		w.Close()
		written <- n
	}()
	_, err = Read(fmt.Sprintf("/dev/fd/%d", r.Fd()))
	r.Close()
	if err == nil || !strings.Contains(err.Error(), "more than") {
		t.Errorf("Read(8 MiB) = %v, want an error about the size", err)
	}
	if n := <-written; n > 4*maxBytes {
		t.Errorf("Read consumed %d bytes, want about %d", n, maxBytes)
	}
}
