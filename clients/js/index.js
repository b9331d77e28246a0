module.exports = require("@cleatkv/client/lock");
