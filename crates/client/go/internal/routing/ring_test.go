package routing

import "testing"

func TestTokensMatchPublishedVectors(t *testing.T) {
	for _, c := range []struct {
		partitioner, key string
		shift, want      uint64
	}{
		{"murmur3", "hello", 0, 0xCBD8A7B341BD9B02},
		{"md5", "abc", 0, 0x900150983CD24FB0},
		{"slot-murmur3", "123456789", 50, 0x31C3},
		{"slot-murmur3", "{user1000}.following", 50, 3443},
	} {
		if got := partitioners[c.partitioner](c.key) >> c.shift; got != c.want {
			t.Errorf("%s(%q) = %#x, want %#x", c.partitioner, c.key, got, c.want)
		}
	}
}
