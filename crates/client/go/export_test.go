package meridian

// ConnectWith takes dial options that, unlike those of a [Config], leave the client its streams of calls.
var ConnectWith = connect
