// The views that the first one leads to. They are one file, which the page loads when the first view is there.
export { BucketView } from "./bucket";
export { Cluster } from "./cluster";
export { LeasesView } from "./leases";
export { Streams } from "./streams";
export { TimelineView } from "./timeline";
