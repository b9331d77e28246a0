export * from "@cleatkv/client/lock";
